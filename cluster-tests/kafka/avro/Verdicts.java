import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import org.apache.avro.Schema;
import org.apache.avro.SchemaCompatibility;

/** Prints a verdict for each line of a file, which has a reader's schema, a tab and a writer's. */
public final class Verdicts {
    private Verdicts() {}

    public static void main(String[] args) throws IOException {
        for (String line : Files.readAllLines(Path.of(args[0]))) {
            String[] texts = line.split("\t");
            System.out.println(verdict(parse(texts[0]), parse(texts[1])));
        }
    }

    private static Schema parse(String text) {
        return new Schema.Parser().setValidateDefaults(false).parse(text);
    }

    private static String verdict(Schema reader, Schema writer) {
        try {
            return SchemaCompatibility.checkReaderWriterCompatibility(reader, writer).getType().name();
        } catch (RuntimeException ambiguous) {
            // It throws if the aliases of one field match several of the writer's.
            return ambiguous.getClass().getSimpleName();
        }
    }
}
