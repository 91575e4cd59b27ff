// A handler for inbox-receiver. See ../../receiver.md.
import io.javalin.Javalin;
import java.net.URI;
import java.security.MessageDigest;
import java.sql.*;
import tools.jackson.core.JacksonException;
import tools.jackson.databind.ObjectMapper;

public class Handle {
    static final ObjectMapper JSON = new ObjectMapper();
    // A blocked event must free its connection before the receiver's timeout. Local settings also work behind PgBouncer.
    static final String TIMEOUTS = "set local lock_timeout = '5s'; set local statement_timeout = '10s'";

    void main() {
        Javalin.create(config -> config.routes.post("/events", request -> {
            if (!hasToken(request.header("authorization"))) {
                request.status(401).result("wrong token");
                return;
            }

            byte[] body = request.bodyAsBytes();
            try (var database = connect(URI.create(System.getenv("DATABASE_URL")));
                    var timeouts = database.createStatement();
                    var accept = database.prepareStatement("select where brew.inbox_accept(?, ?)");
                    var insert = database.prepareStatement("insert into ratings_seen (id) values (?)")) {
                database.setAutoCommit(false);
                timeouts.execute(TIMEOUTS);
                accept.setString(1, System.getenv("CONSUMER_NAME"));
                accept.setString(2, request.header("ce-id"));
                insert.setString(1, JSON.readTree(body).required("id").asString());
                if (accept.executeQuery().next()) insert.executeUpdate();
                database.commit();
            } catch (JacksonException _) {
                request.status(422).result("the payload has no id");
            } catch (SQLException error) {
                // A retry cannot fix invalid data (SQLSTATE class 22), or a NOT NULL (23502) or CHECK (23514) violation.
                // Other errors are retried. For example, another event may insert the row that a foreign key needs.
                boolean isBadEvent = String.valueOf(error.getSQLState()).matches("22...|23502|23514");
                request.status(isBadEvent ? 422 : 500).result(error.getMessage());
            }
        })).start("127.0.0.1", Integer.parseInt(System.getenv("PORT")));
    }

    static boolean hasToken(String authorization) {
        String token = System.getenv().getOrDefault("BREW__HANDLER__TOKEN", "").strip();
        return !token.isEmpty() && authorization != null
                && MessageDigest.isEqual(authorization.getBytes(), ("Bearer " + token).getBytes());
    }

    // Use your application's connection pool instead. JDBC does not accept a login in front of the host.
    static Connection connect(URI url) throws SQLException {
        String[] login = url.getUserInfo().split(":", 2);
        String address = url.toString().substring(url.toString().indexOf('@') + 1);
        return DriverManager.getConnection("jdbc:postgresql://" + address, login[0], login.length > 1 ? login[1] : null);
    }
}
