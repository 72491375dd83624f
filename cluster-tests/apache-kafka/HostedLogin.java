import java.io.IOException;
import java.lang.management.ManagementFactory;
import java.util.List;
import java.util.Map;
import javax.management.JMException;
import javax.management.ObjectName;
import javax.security.auth.callback.Callback;
import javax.security.auth.callback.UnsupportedCallbackException;
import javax.security.auth.login.AppConfigurationEntry;
import org.apache.kafka.common.security.oauthbearer.OAuthBearerExtensionsValidatorCallback;
import org.apache.kafka.common.security.oauthbearer.OAuthBearerValidatorCallbackHandler;

/** Kafka's validator of JWTs, which also requires a SASL extension. Each login prints the listener's counts of re-authentications. */
public final class HostedLogin extends OAuthBearerValidatorCallbackHandler {
    @Override
    public void configure(Map<String, ?> configs, String mechanism, List<AppConfigurationEntry> entries) {
        System.setProperty("org.apache.kafka.sasl.oauthbearer.allowed.urls", (String) configs.get("sasl.oauthbearer.jwks.endpoint.url"));
        super.configure(configs, mechanism, entries);
    }

    @Override
    public void handle(Callback[] callbacks) throws IOException, UnsupportedCallbackException {
        super.handle(callbacks);
        if (callbacks[0] instanceof OAuthBearerExtensionsValidatorCallback extensions) {
            if (!"lkc-1".equals(extensions.inputExtensions().map().get("logicalCluster"))) {
                extensions.error("logicalCluster", "no such cluster");
            }
            System.err.println("re-authentications " + count("successful") + " " + count("failed"));
        }
    }

    private static long count(String outcome) throws IOException {
        try {
            var server = ManagementFactory.getPlatformMBeanServer();
            var threads = new ObjectName("kafka.server:type=socket-server-metrics,listener=SASL_SSL,networkProcessor=*");
            long total = 0;
            for (var thread : server.queryNames(threads, null)) {
                total += ((Number) server.getAttribute(thread, outcome + "-reauthentication-total")).longValue();
            }
            return total;
        } catch (JMException error) {
            throw new IOException(error);
        }
    }
}
