package adapter;

import java.io.IOException;
import java.net.InetAddress;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import java.util.regex.Pattern;
import org.apache.kafka.common.acl.AccessControlEntry;
import org.apache.kafka.common.acl.AclBinding;
import org.apache.kafka.common.acl.AclOperation;
import org.apache.kafka.common.acl.AclPermissionType;
import org.apache.kafka.common.message.AlterUserScramCredentialsRequestData;
import org.apache.kafka.common.resource.PatternType;
import org.apache.kafka.common.resource.ResourcePattern;
import org.apache.kafka.common.resource.ResourceType;
import org.apache.kafka.common.security.auth.KafkaPrincipalBuilder;
import org.apache.kafka.common.security.auth.PlaintextAuthenticationContext;
import org.apache.kafka.common.security.plain.PlainLoginModule;
import org.apache.kafka.common.security.scram.internals.ScramFormatter;
import org.apache.kafka.common.security.scram.internals.ScramMechanism;
import org.apache.kafka.common.utils.Utils;

/**
 * The principals of a cluster. Kafka's tests choose them with a Java class or a JAAS file. Here each of them is a user
 * with a password, and a LoginProxy logs in for clients that do not use SASL.
 */
final class Users {
    static final String ADAPTER = "adapter";
    static final String PASSWORD = "password-of-the-adapter";

    private static final String ANONYMOUS = "ANONYMOUS";
    private static final Pattern JAAS_USER = Pattern.compile("user_([\\w-]+)=\"?([\\w-]+)");
    private static final int ITERATIONS = 4096;
    private static final byte[] SALT = Utils.utf8("salt-of-the-adapter");

    /** Whether the nodes have the auth plugin. Unlike Kafka, they also need it to store SCRAM credentials. */
    final boolean enabled;

    private final Cluster cluster;
    private final boolean checksRules;
    private final Set<String> created = ConcurrentHashMap.newKeySet();

    Users(Cluster cluster) {
        this.cluster = cluster;
        checksRules = setting("authorizer.class.name").endsWith(".StandardAuthorizer");
        enabled = checksRules || !setting("principal.builder.class").isEmpty() || Main.testName.contains("Scram");
        created.add(ADAPTER);
    }

    private String setting(String key) {
        return cluster.settings.getOrDefault(key, "");
    }

    /** The plugin's part of the configuration of the node in this folder. */
    String plugin(Path folder) throws IOException {
        if (!enabled) {
            return "";
        }

        String names = ADAPTER + ";" + (checksRules ? setting("super.users").replaceAll("\\w+:", "") : ANONYMOUS);
        return """
            auth_acl: { superusers = [ "%s" ]; superuser_password_file = "%s";
                        allow_plaintext = true; password_iterations = %d; };
            """.formatted(String.join("\", \"", names.split(";")),
                Files.writeString(folder.resolve("password"), PASSWORD), ITERATIONS);
    }

    Map<String, String> clientSettings() {
        if (!enabled) {
            return Map.of();
        }
        return Map.of("security.protocol", "SASL_PLAINTEXT", "sasl.mechanism", "PLAIN", "sasl.jaas.config",
            "%s required username=%s password=%s;".formatted(PlainLoginModule.class.getName(), ADAPTER, PASSWORD));
    }

    boolean needsProxy(String listener) {
        boolean usesSasl = setting("listener.security.protocol.map").contains(listener + ":SASL");
        return enabled && !usesSasl && !listener.equals(Node.ADAPTER);
    }

    boolean isOfAdapter(String user) {
        return created.contains(user);
    }

    /** The user that the test wants a new connection to have. It exists when this returns. */
    String userOf(String listener, InetAddress client) throws Exception {
        String user = ANONYMOUS;
        String builder = setting("principal.builder.class");
        if (!builder.isEmpty()) {
            user = Utils.newInstance(builder, KafkaPrincipalBuilder.class)
                .build(new PlaintextAuthenticationContext(client, listener)).getName();
        }

        create(user, PASSWORD);
        return user;
    }

    /** Create the users that are known at the start. Some tests give their first connection very little time. */
    void prepare() throws Exception {
        for (String address : setting("listeners").split(",")) {
            String listener = address.trim().split(":")[0];
            if (needsProxy(listener)) {
                userOf(listener, InetAddress.getLoopbackAddress());
            }
        }
        createSaslUsers();
    }

    /** Create the users of Kafka's PLAIN module. Its configuration is a file or a setting. */
    private void createSaslUsers() throws Exception {
        if (!enabled || !setting("sasl.enabled.mechanisms").contains("PLAIN")) {
            return;
        }

        String jaas = setting("listener.name.external.plain.sasl.jaas.config");
        if (jaas.isEmpty()) {
            jaas = Files.readString(Path.of(System.getProperty("java.security.auth.login.config")));
        }
        for (var user : JAAS_USER.matcher(jaas).results().toList()) {
            create(user.group(1), user.group(2));
        }
    }

    private synchronized void create(String user, String password) throws Exception {
        if (created.contains(user)) {
            return;
        }

        var mechanism = ScramMechanism.SCRAM_SHA_256;
        var credential = new AlterUserScramCredentialsRequestData.ScramCredentialUpsertion()
            .setName(user).setMechanism(mechanism.type()).setIterations(ITERATIONS).setSalt(SALT)
            .setSaltedPassword(new ScramFormatter(mechanism).saltedPassword(password, SALT, ITERATIONS));
        cluster.require(new AlterUserScramCredentialsRequestData().setUpsertions(List.of(credential)), 0);

        // Without an authorizer, Kafka allows everything.
        if (!checksRules && !user.equals(ANONYMOUS)) {
            var topics = new ResourcePattern(ResourceType.TOPIC, "*", PatternType.LITERAL);
            var all = new AccessControlEntry("User:" + user, "*", AclOperation.ALL, AclPermissionType.ALLOW);
            new Rules(cluster).createAcls(null, List.of(new AclBinding(topics, all)));
        }
        created.add(user);
    }
}
