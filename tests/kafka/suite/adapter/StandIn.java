package adapter;

import java.lang.reflect.InvocationTargetException;
import java.lang.reflect.Method;
import java.lang.reflect.ParameterizedType;
import java.lang.reflect.Type;
import java.util.Arrays;
import java.util.List;
import java.util.Optional;
import java.util.stream.Stream;
import javassist.util.proxy.Proxy;
import javassist.util.proxy.ProxyFactory;
import org.objenesis.ObjenesisHelper;
import scala.Option;
import scala.jdk.javaapi.CollectionConverters;

/**
 * Lets an object of the adapter answer for one of Kafka's broker. A call goes to the public method with the same name,
 * which may leave out the last parameters. Types are matched at run time, because they differ between versions.
 */
public final class StandIn {
    /** The test uses a part of Kafka's broker that has no stand-in. Helpers that retry do not catch an Error. */
    static final class NeedsKafkasInside extends Error {
        NeedsKafkasInside(String method) {
            super(method);
        }
    }

    /** An instance of the class or interface whose methods all go to the target. No constructor runs. */
    static Object of(Class<?> type, Object target) {
        var factory = new ProxyFactory();
        if (type.isInterface()) {
            factory.setInterfaces(new Class<?>[] {type});
        } else {
            factory.setSuperclass(type);
        }
        factory.setFilter(method -> method.getDeclaringClass() != Object.class && !method.getName().contains("$"));

        var proxy = (Proxy) ObjenesisHelper.newInstance(factory.createClass());
        proxy.setHandler((self, method, original, args) ->
            call(target, method.getName(), args, method.getGenericReturnType()));
        return proxy;
    }

    public static Object call(Object target, String name, Object[] args, Type wanted)
            throws Throwable {
        Method method = Stream.of(target.getClass().getMethods()).filter(each -> each.getName().equals(name))
            .findAny().orElseThrow(() -> new NeedsKafkasInside(target.getClass().getSimpleName() + "." + name));
        try {
            return convert(method.invoke(target, Arrays.copyOf(args, method.getParameterCount())), wanted);
        } catch (InvocationTargetException failure) {
            throw failure.getCause();
        }
    }

    /** Turn Java's containers into Scala's, and objects of the adapter into stand-ins, where the caller wants that. */
    private static Object convert(Object value, Type wanted) {
        var generic = wanted instanceof ParameterizedType type ? type : null;
        var raw = (Class<?>) (generic == null ? wanted : generic.getRawType());

        if (value instanceof Optional<?> optional) {
            var inner = generic == null ? Object.class : generic.getActualTypeArguments()[0];
            Optional<?> converted = optional.map(content -> convert(content, inner));
            return raw == Option.class ? Option.apply(converted.orElse(null)) : converted;
        }
        if (value == null || raw.isPrimitive() || raw.isInstance(value)) {
            return value;
        }
        return value instanceof List<?> list ? CollectionConverters.asScala(list).toList() : of(raw, value);
    }
}
