import java.time.Duration;
import java.util.Objects;
import java.util.concurrent.Callable;

/** Assertions, and waiting for conditions. */
final class Expect {
    /** Only ends a hung run: a busy machine is several times slower than an idle one. */
    private static final Duration TIMEOUT = Duration.ofSeconds(120);

    interface Action {
        void run() throws Exception;
    }

    static void that(boolean holds, String what) {
        if (!holds) throw new AssertionError("expected: " + what);
    }

    static void equal(Object expected, Object actual) {
        that(Objects.equals(expected, actual), expected + ", but got " + actual);
    }

    /** The action must throw this type, or something that it caused. */
    static void failure(Class<? extends Throwable> type, Action action) throws Exception {
        try {
            action.run();
        } catch (Exception error) {
            for (Throwable cause = error; cause != null; cause = cause.getCause()) {
                if (type.isInstance(cause)) return;
            }
            throw error;
        }
        that(false, type.getSimpleName());
    }

    static void eventually(String what, Callable<Boolean> condition) throws Exception {
        long began = System.nanoTime();
        while (!condition.call()) {
            that(System.nanoTime() - began < TIMEOUT.toNanos(), what + " within " + TIMEOUT);
            Thread.sleep(50);
        }
    }
}
