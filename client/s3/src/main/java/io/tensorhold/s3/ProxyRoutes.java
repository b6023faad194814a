package io.tensorhold.s3;

import java.net.URI;
import java.util.List;
import java.util.Locale;
import java.util.Map;
import java.util.function.Function;
import java.util.regex.Matcher;
import java.util.regex.Pattern;
import java.util.stream.Stream;
import software.amazon.awssdk.http.ExecutableHttpRequest;
import software.amazon.awssdk.http.HttpExecuteRequest;
import software.amazon.awssdk.http.SdkHttpClient;
import software.amazon.awssdk.http.SdkHttpRequest;
import software.amazon.awssdk.http.urlconnection.ProxyConfiguration;
import software.amazon.awssdk.utils.AttributeMap;

/**
 * A transport that follows {@code HTTPS_PROXY} and the domains in {@code NO_PROXY}, as the AWS CLI
 * does. The SDK alone takes {@code HTTP_PROXY} for every scheme; that remains the fallback.
 */
final class ProxyRoutes implements SdkHttpClient {
  /** What the SDK's transport can tunnel through: plain HTTP, without a password. */
  private static final Pattern PROXY =
      Pattern.compile("(?:http://)?([\\p{Alnum}.-]+|\\[[\\p{XDigit}:.]+])(:\\d{1,5})?/?");

  private final List<Pattern> exempt;
  private final SdkHttpClient direct;
  private final SdkHttpClient fallback;
  private final SdkHttpClient https;

  /** Builds routes that their S3 client closes. */
  record Factory(
      Map<String, String> environment,
      Function<ProxyConfiguration, SdkHttpClient.Builder<?>> transport)
      implements SdkHttpClient.Builder<Factory> {
    @Override
    public SdkHttpClient buildWithDefaults(AttributeMap defaults) {
      return new ProxyRoutes(
          environment, proxy -> transport.apply(proxy).buildWithDefaults(defaults));
    }
  }

  private ProxyRoutes(
      Map<String, String> environment, Function<ProxyConfiguration, SdkHttpClient> transport) {
    exempt =
        Stream.of(variable(environment, "no_proxy").split("[,|\\s]+"))
            .filter(entry -> !entry.isEmpty())
            .map(ProxyRoutes::hosts)
            .toList();
    direct = transport.apply(withoutVariables().build());
    fallback = transport.apply(ProxyConfiguration.builder().build());
    Matcher proxy = PROXY.matcher(variable(environment, "https_proxy"));
    boolean byProperties =
        System.getProperty("https.proxyHost", System.getProperty("http.proxyHost")) != null;
    if (proxy.matches() && !byProperties) {
      String port = proxy.group(2) == null ? ":80" : proxy.group(2);
      URI address = URI.create("http://" + proxy.group(1) + port);
      https = transport.apply(withoutVariables().endpoint(address).build());
    } else {
      https = fallback;
    }
  }

  private static ProxyConfiguration.Builder withoutVariables() {
    return ProxyConfiguration.builder().useEnvironmentVariablesValues(false);
  }

  private static String variable(Map<String, String> environment, String name) {
    return environment
        .getOrDefault(name, environment.getOrDefault(name.toUpperCase(Locale.ROOT), ""))
        .strip();
  }

  /** Matches HOST:PORT of an entry's host and its subdomains; a star is any text. */
  private static Pattern hosts(String entry) {
    String name = Pattern.quote(entry.replaceFirst("^\\.", "")).replace("*", "\\E.*\\Q");
    return Pattern.compile("(.*\\.)?" + name + "(:\\d+)?", Pattern.CASE_INSENSITIVE);
  }

  @Override
  public ExecutableHttpRequest prepareRequest(HttpExecuteRequest request) {
    return route(request.httpRequest()).prepareRequest(request);
  }

  private SdkHttpClient route(SdkHttpRequest request) {
    String target = request.host() + ":" + request.port();
    if (exempt.stream().anyMatch(hosts -> hosts.matcher(target).matches())) {
      return direct;
    }
    return request.protocol().equals("https") ? https : fallback;
  }

  @Override
  public String clientName() {
    return direct.clientName();
  }

  @Override
  public void close() {
    Stream.of(direct, fallback, https).distinct().forEach(SdkHttpClient::close);
  }
}
