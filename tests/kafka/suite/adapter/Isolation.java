package adapter;

import java.io.IOException;
import java.net.NetworkInterface;
import java.util.Collections;

/** Refuses a network with more than the loopback device, because a test of Kafka dials an outside address. */
final class Isolation {
    static void require() throws IOException {
        for (NetworkInterface device : Collections.list(NetworkInterface.getNetworkInterfaces())) {
            if (!device.isLoopback()) {
                throw new IllegalStateException("refused: the network has the device " + device.getName()
                    + ". Start Kafka's tests with run.py, which makes a network namespace");
            }
        }
    }
}
