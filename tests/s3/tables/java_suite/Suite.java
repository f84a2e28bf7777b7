// Runs Iceberg's catalog tests, each in a new bucket. The client gets no S3 settings, so it depends on vended keys.
// Prints "RESULT", the status and the name of each test, separated by tabs.

import java.io.IOException;
import java.net.URI;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.UUID;
import org.apache.iceberg.catalog.CatalogTests;
import org.apache.iceberg.rest.RESTCatalog;
import org.apache.iceberg.view.ViewCatalogTests;
import org.junit.jupiter.api.AutoClose;
import org.junit.platform.engine.TestExecutionResult;
import org.junit.platform.engine.discovery.DiscoverySelectors;
import org.junit.platform.engine.support.descriptor.MethodSource;
import org.junit.platform.launcher.TestExecutionListener;
import org.junit.platform.launcher.TestIdentifier;
import org.junit.platform.launcher.core.LauncherDiscoveryRequestBuilder;
import org.junit.platform.launcher.core.LauncherFactory;
import software.amazon.awssdk.auth.credentials.AwsBasicCredentials;
import software.amazon.awssdk.regions.Region;
import software.amazon.awssdk.services.s3.S3Client;

public class Suite implements TestExecutionListener {
  static final String ENDPOINT = System.getenv("SUITE_ENDPOINT");
  static final String ACCESS_KEY = System.getenv("SUITE_ACCESS_KEY");
  static final String SECRET_KEY = System.getenv("SUITE_SECRET_KEY");
  static final S3Client S3 = S3Client.builder().endpointOverride(URI.create(ENDPOINT)).forcePathStyle(true)
      .region(Region.US_EAST_1).credentialsProvider(() -> AwsBasicCredentials.create(ACCESS_KEY, SECRET_KEY)).build();

  public static void main(String[] arguments) {
    var request = LauncherDiscoveryRequestBuilder.request()
        .selectors(DiscoverySelectors.selectClass(Tables.class), DiscoverySelectors.selectClass(Views.class));
    LauncherFactory.create().execute(request.build(), new Suite());
    System.exit(0);
  }

  @Override
  public void executionFinished(TestIdentifier test, TestExecutionResult result) {
    if (test.isTest() && test.getSource().get() instanceof MethodSource method) {
      String suite = method.getJavaClass().getSuperclass().getSimpleName();
      System.out.printf("RESULT\t%s\t%s.%s%n", result.getStatus(), suite, method.getMethodName());
    }
    result.getThrowable().ifPresent(error -> error.printStackTrace(System.out));
  }

  static class Warehouse implements AutoCloseable {
    final String bucket = UUID.randomUUID().toString();
    final List<RESTCatalog> clients = new ArrayList<>();

    Warehouse() {
      S3.createBucket(request -> request.bucket(bucket));
    }

    RESTCatalog connect(String name, Map<String, String> extra) {
      var properties = new HashMap<>(extra);
      properties.put("uri", ENDPOINT + "/_iceberg");
      properties.put("warehouse", bucket);
      properties.put("credential", ACCESS_KEY + ":" + SECRET_KEY);
      // The default implementation needs Hadoop.
      properties.put("io-impl", "org.apache.iceberg.aws.s3.S3FileIO");
      // The tests expect these settings of the client.
      for (int key = 1; key <= 2; key++) {
        properties.put("table-default.default-key" + key, "catalog-default-key" + key);
        properties.put("view-default.key" + key, "catalog-default-key" + key);
      }
      for (int key = 3; key <= 4; key++) {
        properties.put("table-override.override-key" + key, "catalog-override-key" + key);
        properties.put("view-override.key" + key, "catalog-override-key" + key);
      }
      var client = new RESTCatalog();
      client.initialize(name, properties);
      clients.add(client);
      return client;
    }

    @Override
    public void close() throws IOException {
      for (var client : clients) {
        client.close();
      }
    }
  }

  static class Tables extends CatalogTests<RESTCatalog> {
    @AutoClose final Warehouse warehouse = new Warehouse();
    final RESTCatalog client = warehouse.connect("cairn", Map.of());

    @Override protected RESTCatalog catalog() { return client; }
    @Override protected RESTCatalog initCatalog(String name, Map<String, String> extra) { return warehouse.connect(name, extra); }
    @Override protected boolean overridesRequestedLocation() { return true; }
    @Override protected boolean requiresNamespaceCreate() { return true; }
    @Override protected boolean supportsNamesWithSlashes() { return false; }
    @Override protected boolean supportsNestedNamespaces() { return true; }
    @Override protected boolean supportsServerSideRetry() { return true; }
    @Override protected boolean supportsVariant() { return true; }
  }

  static class Views extends ViewCatalogTests<RESTCatalog> {
    @AutoClose final Warehouse warehouse = new Warehouse();
    final RESTCatalog client = warehouse.connect("cairn", Map.of());

    @Override protected RESTCatalog catalog() { return client; }
    @Override protected RESTCatalog tableCatalog() { return client; }
    @Override protected boolean overridesRequestedLocation() { return true; }
    @Override protected boolean requiresNamespaceCreate() { return true; }
    @Override protected boolean supportsServerSideRetry() { return true; }
  }
}
