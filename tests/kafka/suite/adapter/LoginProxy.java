package adapter;

import java.io.IOException;
import java.net.ServerSocket;
import java.net.Socket;
import java.net.SocketException;
import java.util.concurrent.Callable;
import org.apache.kafka.common.utils.Utils;

/** Stands before a listener. It logs each connection in, and then copies the bytes unchanged in both directions. */
final class LoginProxy {
    private final ServerSocket server;

    LoginProxy(Users users, String listener, int port, int nodePort) throws IOException {
        server = new ServerSocket(port);
        background(() -> {
            while (!server.isClosed()) {
                Socket client = server.accept();
                background(() -> serve(users, listener, client, nodePort));
            }
            return null;
        });
    }

    void close() {
        Utils.closeQuietly(server, "proxy");
    }

    private static long serve(Users users, String listener, Socket client, int nodePort) throws Exception {
        // The node sees the address of the client, which rules for hosts need.
        try (client; var node = new Socket(client.getLocalAddress(), nodePort, client.getInetAddress(), 0)) {
            Wire.login(node, users.userOf(listener, client.getInetAddress()));
            background(() -> copy(client, node));
            return copy(node, client);
        }
    }

    private static long copy(Socket from, Socket to) throws IOException {
        try (to) {
            to.setTcpNoDelay(true);
            return from.getInputStream().transferTo(to.getOutputStream());
        }
    }

    private static void background(Callable<?> work) {
        new Thread(() -> {
            try {
                work.call();
            } catch (SocketException closed) {
                // This is how a connection or the proxy ends.
            } catch (Exception failure) {
                failure.printStackTrace();
            }
        }, "login-proxy").start();
    }
}
