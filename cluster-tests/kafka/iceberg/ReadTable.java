import org.apache.hadoop.conf.Configuration;
import org.apache.iceberg.data.IcebergGenerics;
import org.apache.iceberg.hadoop.HadoopTables;

/** Prints one column of an Iceberg table, or nothing before the table exists. Arguments: DIRECTORY COLUMN. */
public final class ReadTable {
    private ReadTable() {}

    public static void main(String[] args) throws Exception {
        var tables = new HadoopTables(new Configuration());
        if (!tables.exists(args[0])) {
            return;
        }
        try (var rows = IcebergGenerics.read(tables.load(args[0])).build()) {
            rows.forEach(row -> System.out.println(row.getField(args[1])));
        }
    }
}
