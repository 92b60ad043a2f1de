package adapter;

import java.io.DataInputStream;
import java.io.IOException;
import java.net.Socket;
import java.nio.ByteBuffer;
import java.util.Set;
import org.apache.kafka.common.message.SaslAuthenticateRequestData;
import org.apache.kafka.common.message.SaslHandshakeRequestData;
import org.apache.kafka.common.protocol.ApiKeys;
import org.apache.kafka.common.protocol.ApiMessage;
import org.apache.kafka.common.protocol.Errors;
import org.apache.kafka.common.requests.AbstractResponse;
import org.apache.kafka.common.requests.RequestHeader;
import org.apache.kafka.common.requests.RequestUtils;
import org.apache.kafka.common.utils.Utils;

/** The adapter's own requests, on a blocking socket. They pass through Messages, so they have the ids of the test. */
final class Wire {
    static AbstractResponse call(Socket socket, ApiMessage request, int version) throws IOException {
        var header = new RequestHeader(ApiKeys.forId(request.apiKey()), (short) version, "adapter", 0);
        ByteBuffer body = RequestUtils.serialize(header.data(), header.headerVersion(), request, (short) version);
        int length = body.remaining();
        socket.getOutputStream().write(ByteBuffer.allocate(4 + length).putInt(length).put(body).array());

        var input = new DataInputStream(socket.getInputStream());
        byte[] response = new byte[input.readInt()];
        input.readFully(response);
        return AbstractResponse.parseResponse(ByteBuffer.wrap(response), header);
    }

    static boolean succeeded(AbstractResponse response) {
        return Set.of(Errors.NONE).containsAll(response.errorCounts().keySet());
    }

    /** Log in with PLAIN as a user that the adapter has created. */
    static void login(Socket socket, String user) throws IOException {
        call(socket, new SaslHandshakeRequestData().setMechanism("PLAIN"), 1);

        byte[] token = Utils.utf8("\0" + user + "\0" + Users.PASSWORD);
        AbstractResponse response = call(socket, new SaslAuthenticateRequestData().setAuthBytes(token), 1);
        if (!succeeded(response)) {
            throw new IOException(user + " cannot log in: " + response);
        }
    }
}
