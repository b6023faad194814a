package io.tensorhold.s3;

import io.tensorhold.client.archive.ObjectStore;
import io.tensorhold.client.archive.ObjectStoreProvider;
import java.io.IOException;
import java.io.InputStream;
import java.net.URI;
import java.net.URISyntaxException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.security.GeneralSecurityException;
import java.security.KeyStore;
import java.security.cert.Certificate;
import java.security.cert.CertificateFactory;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.Set;
import java.util.regex.Matcher;
import java.util.regex.Pattern;
import javax.net.ssl.TrustManager;
import javax.net.ssl.TrustManagerFactory;
import javax.net.ssl.X509TrustManager;
import org.jspecify.annotations.Nullable;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;
import software.amazon.awssdk.core.checksums.RequestChecksumCalculation;
import software.amazon.awssdk.core.checksums.ResponseChecksumValidation;
import software.amazon.awssdk.core.exception.SdkException;
import software.amazon.awssdk.http.urlconnection.UrlConnectionHttpClient;
import software.amazon.awssdk.profiles.ProfileFile;
import software.amazon.awssdk.profiles.ProfileFileSystemSetting;
import software.amazon.awssdk.regions.Region;
import software.amazon.awssdk.regions.providers.AwsProfileRegionProvider;
import software.amazon.awssdk.regions.providers.AwsRegionProviderChain;
import software.amazon.awssdk.regions.providers.SystemSettingsRegionProvider;
import software.amazon.awssdk.services.s3.S3Client;
import software.amazon.awssdk.services.s3.S3ClientBuilder;

/**
 * Opens {@code s3://BUCKET/FOLDER}. Credentials, region and endpoint are those of every AWS tool:
 * environment variables, {@code ~/.aws/credentials} and {@code config}, or the machine's role.
 */
public final class S3Provider implements ObjectStoreProvider {
  private static final Logger log = LoggerFactory.getLogger(S3Provider.class);
  private static final Pattern STYLE = Pattern.compile("(?m)^\\s*addressing_style\\s*=\\s*(\\w+)");

  /** {@code USER@}, or {@code KEY:SECRET@} with a secret that may have slashes. */
  private static final Pattern CREDENTIALS = Pattern.compile("//([^/]*|[^/:]+:.*)@");

  private static final List<String> ENDPOINTS = List.of("AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL");
  private static final Pattern HTTP = Pattern.compile("(?i)https?");

  private final Map<String, String> environment;

  /** Under this process's environment. */
  public S3Provider() {
    this(System.getenv());
  }

  S3Provider(Map<String, String> environment) {
    this.environment = Map.copyOf(environment);
  }

  @Override
  public String scheme() {
    return "s3";
  }

  @Override
  public ObjectStore open(URI address) throws IOException {
    if (CREDENTIALS.matcher(address.getRawSchemeSpecificPart()).lookingAt()) {
      throw new IOException(
          "the address of an archive in S3 takes no credentials: use s3://BUCKET/FOLDER, and set"
              + " AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY");
    }
    String bucket = address.getAuthority();
    if (bucket == null || address.getQuery() != null || address.getFragment() != null) {
      throw new IOException(
          "an archive in S3 is s3://BUCKET or s3://BUCKET/FOLDER, without ? and #");
    }
    try {
      requireNamedProfile();
      return new S3Store(client(), bucket, address.getPath());
    } catch (SdkException | IllegalArgumentException e) {
      throw new IOException("%s: %s".formatted(address, e.getMessage()), e);
    }
  }

  /**
   * A store that is not Amazon's is asked by path, as the AWS CLI does: its buckets need not be
   * host names. {@code addressing_style} in the profile decides otherwise; and some stores refuse
   * paths, for which there is the other client.
   */
  private S3Clients client() {
    Region set = region();
    // Without a region, the SDK would ask a machine of Amazon's for it.
    S3Client byHost = builder().region(set == null ? Region.US_EAST_1 : set).build();
    boolean elsewhere = byHost.serviceClientConfiguration().endpointOverride().isPresent();
    String style = addressingStyle();
    if (elsewhere ? style.equals("virtual") : set != null && !style.equals("path")) {
      return new S3Clients(byHost, null);
    }
    if (elsewhere) {
      Region any = set == null ? Region.US_EAST_1 : set;
      return new S3Clients(builder().region(any).forcePathStyle(true).build(), byHost);
    }
    byHost.close();
    S3ClientBuilder amazon = builder();
    if (set != null) {
      amazon.region(set);
    }
    return new S3Clients(amazon.forcePathStyle(style.equals("path")).build(), null);
  }

  /**
   * Stores that are not Amazon's need not know the checksums that Amazon's added, nor bodies that
   * are signed in chunks; blocks have SHA-256s. {@link S3Store} decides which writes expect 100
   * Continue.
   */
  private S3ClientBuilder builder() {
    S3ClientBuilder builder =
        S3Client.builder()
            .httpClientBuilder(
                new ProxyRoutes.Factory(environment, transport()::proxyConfiguration))
            .crossRegionAccessEnabled(true) // as the AWS CLI follows a bucket to its region
            .serviceConfiguration(
                some -> some.chunkedEncodingEnabled(false).expectContinueEnabled(false))
            .requestChecksumCalculation(RequestChecksumCalculation.WHEN_REQUIRED)
            .responseChecksumValidation(ResponseChecksumValidation.WHEN_REQUIRED);
    endpoint().ifPresent(builder::endpointOverride);
    return builder;
  }

  /** An empty variable gives way to the other. Alone it is refused: Amazon is hardly meant. */
  private Optional<URI> endpoint() {
    List<String> set = ENDPOINTS.stream().filter(environment::containsKey).toList();
    if (set.isEmpty()) {
      return Optional.empty();
    }
    String name =
        set.stream().filter(one -> variable(one).isPresent()).findFirst().orElse(set.getFirst());
    String value = variable(name).orElse("");
    if (!isUrl(value)) {
      throw new IllegalArgumentException(
          "%s: value=\"%s\" allowed=a URL such as http://minio:9000, with no _ in its host; unset it for Amazon's S3"
              .formatted(name, value.replaceFirst("(?s).*@", "")));
    }
    return Optional.of(URI.create(value));
  }

  private static boolean isUrl(String text) {
    try {
      URI url = new URI(text);
      return url.getHost() != null && HTTP.matcher(String.valueOf(url.getScheme())).matches();
    } catch (URISyntaxException withTheWholeText) {
      return false;
    }
  }

  /**
   * Also trusts the authorities that the AWS CLI is told to trust; the SDK reads neither setting.
   */
  private UrlConnectionHttpClient.Builder transport() {
    UrlConnectionHttpClient.Builder transport = UrlConnectionHttpClient.builder();
    variable("AWS_CA_BUNDLE")
        .or(() -> inProfile("ca_bundle"))
        .flatMap(S3Provider::trusting)
        .ifPresent(managers -> transport.tlsTrustManagersProvider(() -> managers));
    return transport;
  }

  private static Optional<TrustManager[]> trusting(String bundle) {
    try (InputStream pem = Files.newInputStream(Path.of(bundle))) {
      KeyStore authorities = KeyStore.getInstance(KeyStore.getDefaultType());
      authorities.load(null, null);
      List<Certificate> all =
          new ArrayList<>(CertificateFactory.getInstance("X.509").generateCertificates(pem));
      TrustManagerFactory managers = TrustManagerFactory.getInstance("PKIX");
      managers.init((KeyStore) null); // the runtime's
      all.addAll(List.of(((X509TrustManager) managers.getTrustManagers()[0]).getAcceptedIssuers()));
      for (Certificate one : all) {
        authorities.setCertificateEntry(String.valueOf(authorities.size()), one);
      }
      managers.init(authorities);
      return Optional.of(managers.getTrustManagers());
    } catch (IOException | GeneralSecurityException e) {
      log.warn(
          "AWS_CA_BUNDLE or ca_bundle is ignored: value={} allowed=a file of PEM certificates: {}",
          bundle,
          e.toString());
      return Optional.empty();
    }
  }

  /** An empty variable counts as not set. */
  private Optional<String> variable(String name) {
    return Optional.ofNullable(environment.get(name)).filter(value -> !value.isEmpty());
  }

  /** The SDK would go on without it, and so to Amazon in place of the profile's endpoint. */
  private void requireNamedProfile() {
    String named = environment.getOrDefault("AWS_PROFILE", "default");
    ProfileFile file = ProfileFile.defaultProfileFile();
    Set<String> known = file.profiles().keySet();
    // An empty name is harmless unless it hides the default profile.
    if (named.isEmpty()
        ? known.contains("default")
        : !named.equals("default") && !known.contains(named)) {
      throw new IllegalArgumentException(
          "AWS_PROFILE: value=\"%s\" allowed=%s, the profiles of ~/.aws/config and credentials"
              .formatted(named, known));
    }
    Optional<String> services = inProfile("services");
    if (services.isPresent() && file.getSection("services", services.get()).isEmpty()) {
      throw new IllegalArgumentException(
          "services of the AWS profile: value=%s allowed=the name of a [services …] section of ~/.aws/config"
              .formatted(services.get()));
    }
  }

  private static Optional<String> inProfile(String key) {
    return ProfileFile.defaultProfileFile()
        .profile(ProfileFileSystemSetting.AWS_PROFILE.getStringValueOrThrow())
        .flatMap(known -> known.property(key))
        .filter(value -> !value.isEmpty());
  }

  /** The {@code addressing_style} below {@code s3 =} in the profile; empty if there is none. */
  private static String addressingStyle() {
    return inProfile("s3")
        .map(STYLE::matcher)
        .filter(Matcher::find)
        .map(found -> found.group(1))
        .orElse("");
  }

  /** The SDK reads AWS_REGION alone; the AWS CLI and boto3 read AWS_DEFAULT_REGION. */
  private @Nullable Region region() {
    String ofCli = environment.getOrDefault("AWS_DEFAULT_REGION", "");
    AwsRegionProviderChain set =
        new AwsRegionProviderChain(
            new SystemSettingsRegionProvider(),
            () -> ofCli.isBlank() ? null : Region.of(ofCli),
            new AwsProfileRegionProvider());
    try {
      return set.getRegion();
    } catch (SdkException none) {
      return null;
    }
  }
}
