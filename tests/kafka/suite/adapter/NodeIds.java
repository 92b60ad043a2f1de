package adapter;

import java.lang.reflect.Field;
import java.lang.reflect.Modifier;
import java.util.ArrayList;
import java.util.Collection;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import java.util.stream.Collectors;
import java.util.stream.Stream;
import org.apache.kafka.common.config.ConfigResource;
import org.apache.kafka.common.protocol.Message;

/** Tests name broker 0, and the ids of nodes begin at 1. So an id is one higher on the wire than in the JVM. */
final class NodeIds {
    private static final Set<String> ID_FIELDS = Set.of("addingReplicas", "brokerId", "brokerIds", "controllerId",
        "eligibleLeaderReplicas", "isrNodes", "lastKnownElr", "leaderId", "nodeId", "offlineReplicas",
        "preferredReadReplica", "removingReplicas", "replicaId", "replicaNodes", "replicas");
    private static final Map<Class<?>, List<Field>> FIELDS = new ConcurrentHashMap<>();

    /** Add `step` to each node id in the message and in its parts. */
    @SuppressWarnings("unchecked")
    static void shift(Object message, int step) throws ReflectiveOperationException {
        for (Field field : FIELDS.computeIfAbsent(message.getClass(), NodeIds::fields)) {
            Object value = field.get(message);
            boolean hasIds = ID_FIELDS.contains(field.getName());

            if (hasIds && value instanceof Integer id) {
                field.set(message, shifted(id, step));
            } else if (hasIds && value instanceof List<?> ids) {
                field.set(message, ids.stream().map(id -> shifted((int) id, step)).collect(Collectors.toList()));
            } else if (value instanceof String name && namesBroker(message, field, name)) {
                field.set(message, String.valueOf(shifted(Integer.parseInt(name), step)));
            } else if (value instanceof Collection<?> parts) {
                shiftParts((Collection<Object>) parts, step);
            } else if (value instanceof Message) {
                shift(value, step);
            }
        }
    }

    private static void shiftParts(Collection<Object> parts, int step) throws ReflectiveOperationException {
        // The id can be the key of a hash table, so the parts leave it while they change.
        List<Object> copy = new ArrayList<>(parts);
        boolean isHashed = !(parts instanceof List);
        if (isHashed) {
            parts.removeIf(part -> true);
        }

        for (Object part : copy) {
            if (part instanceof Message) {
                shift(part, step);
            }
        }
        if (isHashed) {
            parts.addAll(copy);
        }
    }

    /** Negative values name no node. Neither does 0 in a response. */
    private static int shifted(int id, int step) {
        return id < 0 || id + step < 0 ? id : id + step;
    }

    private static boolean namesBroker(Object message, Field field, String name) throws ReflectiveOperationException {
        if (!field.getName().equals("resourceName") || !name.matches("\\d{1,9}")) {
            return false;
        }
        var type = ConfigResource.Type.forId((byte) message.getClass().getMethod("resourceType").invoke(message));
        return message.getClass().getName().contains("Config") && type == ConfigResource.Type.BROKER;
    }

    private static List<Field> fields(Class<?> type) {
        List<Field> fields = Stream.of(type.getDeclaredFields())
            .filter(field -> !Modifier.isStatic(field.getModifiers())).toList();
        fields.forEach(field -> field.setAccessible(true));
        return fields;
    }
}
