import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.lang.reflect.InvocationTargetException;
import java.nio.charset.StandardCharsets;
import java.util.Arrays;
import java.util.concurrent.atomic.AtomicReference;
import org.apache.kafka.common.utils.internals.Exit;

/**
 * Runs Kafka's tools in one JVM. Each line of standard input is a class in org.apache.kafka.tools and its arguments. The tool's
 * output is followed by the line "exit CODE".
 */
final class Tools {
    public static void main(String[] args) throws Exception {
        System.setErr(System.out);
        var input = new BufferedReader(new InputStreamReader(System.in, StandardCharsets.UTF_8));
        for (var line = input.readLine(); line != null; line = input.readLine()) {
            int code = run(line.trim().split(" +"));
            System.out.println("\nexit " + code);
        }
    }

    private static int run(String[] words) throws ReflectiveOperationException {
        // A tool may catch the error and exit again.
        var first = new AtomicReference<Integer>();
        Exit.setExitProcedure((code, message) -> {
            first.compareAndSet(null, code);
            throw new Error("exit");
        });
        var main = Class.forName("org.apache.kafka.tools." + words[0]).getMethod("main", String[].class);
        try {
            main.invoke(null, (Object) Arrays.copyOfRange(words, 1, words.length));
        } catch (InvocationTargetException e) {
            if (first.compareAndSet(null, 1)) {
                e.getCause().printStackTrace();
            }
        }
        return first.get() == null ? 0 : first.get();
    }
}
