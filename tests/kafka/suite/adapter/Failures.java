package adapter;

import java.util.ArrayList;
import java.util.List;
import java.util.stream.Stream;
import javassist.ClassPool;
import javassist.NotFoundException;

/**
 * The failures of the running test. A test continues after a failed assertEquals, and fails at its end. Otherwise one
 * message with other words would hide all later differences from the person who reads the result.
 */
public final class Failures {
    private static final int DEFERRED_MAX = 200;
    private static final List<String> FOUND = new ArrayList<>();
    private static Thread testThread;

    static synchronized void begin() {
        testThread = Thread.currentThread();
    }

    /** Record the failure with its causes, and the line of the test. */
    static synchronized void add(Throwable failure) {
        failure.printStackTrace();

        var text = new StringBuilder(Stream.of(failure.getStackTrace())
            .filter(frame -> frame.getClassName().endsWith("Test")).findFirst()
            .map(frame -> frame.getMethodName() + ":" + frame.getLineNumber()).orElse("harness"));
        for (Throwable cause = failure; cause != null; cause = cause.getCause()) {
            text.append(": ").append(cause.getClass().getSimpleName()).append(": ").append(cause.getMessage());
        }
        FOUND.add(text.toString());
    }

    static synchronized List<String> take() {
        List<String> found = FOUND.stream().distinct().toList();
        FOUND.clear();
        return found;
    }

    /** JUnit is about to throw this. Returns true if it was recorded instead. */
    public static synchronized boolean defer(AssertionError failure) throws NotFoundException {
        if (Thread.currentThread() != testThread || FOUND.size() >= DEFERRED_MAX) {
            return false;
        }

        boolean isComparison = false;
        for (var frame : StackWalker.getInstance(StackWalker.Option.RETAIN_CLASS_REFERENCE).walk(Stream::toList)) {
            isComparison |= frame.getClassName().endsWith(".AssertEquals");
            if (expectsFailure(frame)) {
                return false;
            }
        }

        if (isComparison) {
            add(failure);
        }
        return isComparison;
    }

    /** Helpers that retry catch the failure. Scala inlines them, so their names are not on the stack. */
    private static boolean expectsFailure(StackWalker.StackFrame frame) throws NotFoundException {
        if (!frame.getClassName().contains("kafka.") || frame.getMethodName().startsWith("<")) {
            return frame.getClassName().endsWith(".AssertThrows");
        }

        var method = ClassPool.getDefault().get(frame.getClassName())
            .getMethod(frame.getMethodName(), frame.getDescriptor()).getMethodInfo2();
        var handlers = method.getCodeAttribute().getExceptionTable();
        for (int i = 0; i < handlers.size(); i++) {
            String caught = method.getConstPool().getClassInfo(handlers.catchType(i));
            int at = frame.getByteCodeIndex();
            if (caught != null && caught.contains("Assertion") && handlers.startPc(i) <= at && at < handlers.endPc(i)) {
                return true;
            }
        }
        return false;
    }
}
