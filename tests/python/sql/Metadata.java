import java.sql.Connection;
import java.sql.DatabaseMetaData;
import java.sql.DriverManager;
import java.sql.PreparedStatement;
import java.sql.ResultSet;
import java.sql.ResultSetMetaData;
import java.sql.Statement;
import java.util.StringJoiner;

/** Prints a server's JDBC metadata, one row per line, prefixed with the name of the query. */
class Metadata {
  public static void main(String[] arguments) throws Exception {
    try (Connection connection = DriverManager.getConnection(arguments[0])) {
      DatabaseMetaData metadata = connection.getMetaData();
      print("catalogs", metadata.getCatalogs());
      print("schemas", metadata.getSchemas());
      print("tables", metadata.getTables(null, "tenure", "%", null));
      print("columns", metadata.getColumns(null, "tenure", "locks", "%"));
      print("keys", metadata.getPrimaryKeys(null, "tenure", "locks"));
      print("indexes", metadata.getIndexInfo(null, "tenure", "locks", false, false));
      print("types", metadata.getTypeInfo());
      readAll(connection, metadata.getTables(null, "tenure", "%", null));
      String query = "SELECT key, token, waiters FROM tenure.locks WHERE waiters = ?";
      try (PreparedStatement statement = connection.prepareStatement(query)) {
        // From the fifth execution on, the driver requests binary values.
        for (int i = 0; i < 7; i++) {
          statement.setLong(1, 0);
          print("locks", statement.executeQuery());
        }
      }
      connection.setAutoCommit(false);
      try (PreparedStatement statement =
          connection.prepareStatement("SELECT * FROM generate_series(1, 25) n")) {
        statement.setFetchSize(10);
        print("series", statement.executeQuery());
      }
      connection.commit();
    }
  }

  /** Reads all rows of each table, and prints its name and the number of its columns. */
  private static void readAll(Connection connection, ResultSet tables) throws Exception {
    while (tables.next()) {
      String name = tables.getString("TABLE_NAME");
      try (Statement statement = connection.createStatement();
          ResultSet rows = statement.executeQuery("SELECT * FROM tenure." + name)) {
        int columns = rows.getMetaData().getColumnCount();
        while (rows.next()) {
          for (int i = 1; i <= columns; i++) {
            rows.getObject(i);
          }
        }
        System.out.println("read\t" + name + "\t" + columns);
      }
    }
  }

  private static void print(String label, ResultSet rows) throws Exception {
    try (rows) {
      ResultSetMetaData columns = rows.getMetaData();
      while (rows.next()) {
        StringJoiner line = new StringJoiner("\t").add(label);
        for (int i = 1; i <= columns.getColumnCount(); i++) {
          line.add(String.valueOf(rows.getObject(i)));
        }
        System.out.println(line);
      }
    }
  }
}
