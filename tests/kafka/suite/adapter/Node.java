package adapter;

import java.io.File;
import java.io.IOException;
import java.net.Socket;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.List;
import java.util.Map;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicInteger;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.message.DescribeQuorumResponseData;
import org.apache.kafka.common.message.MetadataRequestData;
import org.apache.kafka.common.message.MetadataResponseData;
import org.apache.kafka.common.protocol.ApiMessage;
import org.apache.kafka.common.requests.AbstractResponse;
import org.apache.kafka.common.requests.DescribeQuorumRequest;
import org.apache.kafka.common.utils.Utils;

/** One streamitd process. It keeps its data and its ports over a restart. */
final class Node {
    /** The listener for the adapter's own requests. */
    static final String ADAPTER = "adapter";
    static final AtomicInteger STARTS = new AtomicInteger();
    static final AtomicInteger CRASHES = new AtomicInteger();

    private static final AtomicInteger PORTS_USED = new AtomicInteger();

    /** The id that the test uses. The process has the next higher one. */
    final int id;
    final Cluster cluster;
    final Path folder;

    private final Map<String, Integer> ports = new ConcurrentHashMap<>();
    private final List<LoginProxy> proxies = new CopyOnWriteArrayList<>();
    private volatile Process process;
    private volatile boolean running;
    private Socket connection;

    Node(Cluster cluster, int id) {
        this.cluster = cluster;
        this.id = id;
        folder = cluster.folder.resolve("node-" + id);
    }

    /**
     * The port that clients of this listener use. The namespace is ours, so all ports below the ephemeral ones are
     * free. They are used in turn, so that a client which a test has left behind does not reach the next cluster.
     */
    int port(String listener) {
        return ports.computeIfAbsent(listener, name -> 10000 + PORTS_USED.getAndIncrement() % 20000);
    }

    /** Open what stands before a listener, and return the port for the process. A wanted port of 0 means any. */
    int prepareListener(String listener, int wantedPort) throws IOException {
        if (wantedPort != 0) {
            ports.put(listener, wantedPort);
        }
        if (!cluster.users.needsProxy(listener)) {
            return port(listener);
        }

        int inner = port(listener + " behind its proxy");
        proxies.add(new LoginProxy(cluster.users, listener, port(listener), inner));
        return inner;
    }

    /** Start the process with these settings of Kafka, and wait until it answers. */
    void start(Map<String, String> settings) throws Exception {
        Files.createDirectories(folder);
        Path config = Files.writeString(folder.resolve("node.cfg"), NodeConfig.text(this, settings));
        STARTS.incrementAndGet();
        process = new ProcessBuilder(System.getProperty("streamitd"), "--config", config.toString())
            .redirectOutput(ProcessBuilder.Redirect.appendTo(new File("/dev/stderr")))
            .redirectErrorStream(true).start();

        Cluster.until("node " + id + " is ready", this::isReady);
        running = true;
    }

    private boolean isReady() throws IOException {
        if (!process.isAlive()) {
            throw new IllegalStateException("node " + id + " has ended with status " + process.exitValue());
        }
        if (this != cluster.controller) {
            return metadata().brokers().find(id) != null;
        }

        new Socket("localhost", port("peer")).close();
        return true;
    }

    boolean isRunning() {
        return running;
    }

    /** Shut down as an operator would. */
    void stop() throws Exception {
        running = false;
        process.destroy();
        if (!process.waitFor(60, TimeUnit.SECONDS) || process.exitValue() != 0) {
            CRASHES.incrementAndGet();
        }
        release();
    }

    void kill() {
        running = false;
        if (process == null) {
            return;
        }
        if (!process.isAlive()) {
            CRASHES.incrementAndGet();
        }
        release();
    }

    private void release() {
        process.destroyForcibly().onExit().join();
        process = null;
        proxies.forEach(LoginProxy::close);
        proxies.clear();
        disconnect();
    }

    /** Send a request as a superuser. Any thread may call this. */
    synchronized AbstractResponse call(ApiMessage request, int version) throws IOException {
        try {
            if (connection == null) {
                connection = new Socket("localhost", port(ADAPTER));
                if (cluster.users.enabled) {
                    Wire.login(connection, Users.ADAPTER);
                }
            }
            return Wire.call(connection, request, version);
        } catch (IOException failure) {
            disconnect();
            throw failure;
        }
    }

    private synchronized void disconnect() {
        Utils.closeQuietly(connection, "connection");
        connection = null;
    }

    MetadataResponseData metadata() throws IOException {
        return (MetadataResponseData) call(new MetadataRequestData().setTopics(null), 12).data();
    }

    /** The number of the last metadata command that this node has applied. */
    long applied() throws IOException {
        var request = DescribeQuorumRequest.singletonRequest(new TopicPartition("__cluster_metadata", 0));
        var response = (DescribeQuorumResponseData) call(request, 0).data();
        return response.topics().get(0).partitions().get(0).highWatermark();
    }
}
