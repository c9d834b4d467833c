import java.sql.DriverManager;

/** Prints the result of QUERY at URL. */
class Query {
    public static void main(String[] words) throws Exception {
        var env = System.getenv();
        var connection = DriverManager.getConnection(env.get("URL"), env.get("DB_USER"), env.get("DB_PASSWORD"));
        var rows = connection.createStatement().executeQuery(env.get("QUERY"));
        rows.next();
        System.out.println(rows.getString(1));
    }
}
