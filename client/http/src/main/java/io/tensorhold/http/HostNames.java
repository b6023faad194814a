package io.tensorhold.http;

import io.netty.util.NetUtil;
import java.io.IOException;
import java.nio.charset.StandardCharsets;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.HashSet;
import java.util.List;
import java.util.Locale;
import java.util.Set;
import java.util.regex.Pattern;
import org.jspecify.annotations.Nullable;

/**
 * The names under which browsers may read an open server. A page of another site can have its own
 * name point to this server (DNS rebinding), and then reads what its visitor could; but the name is
 * in the {@code Host} header of its requests. So a name counts that nobody outside can point here:
 *
 * <ul>
 *   <li>an address, and a name without a dot, as hosts and containers have in their own network;
 *   <li>a name below a domain that the public DNS does not have, or that this host searches
 *       (/etc/resolv.conf), as services of Kubernetes and hosts of a company are;
 *   <li>that of the server itself;
 *   <li>what {@code http.hosts} lists, for proxies with a public name.
 * </ul>
 */
final class HostNames {
  /** Reserved for private use, or never delegated. */
  private static final List<String> PRIVATE =
      List.of(
          "localhost",
          "local",
          "localdomain",
          "internal",
          "intranet",
          "private",
          "corp",
          "home",
          "lan",
          "home.arpa",
          "svc",
          "test");

  private static final Pattern ENTRY =
      Pattern.compile("\\*|(\\*\\.)?[a-z0-9_-]+(\\.[a-z0-9_-]+)*\\.?");

  private static final Pattern SEPARATOR = Pattern.compile("[,\\s]+");

  /** Names, and domains with a dot before them. */
  private final Set<String> known = new HashSet<>();

  private final boolean all;

  /**
   * The names of a server.
   *
   * @param server host:port that it tells others
   * @param listed names, {@code *.DOMAIN} or {@code *}, with commas or spaces between
   * @param resolver configuration of this host's DNS, as /etc/resolv.conf has it
   * @throws IllegalArgumentException if one of the listed names is none
   */
  HostNames(String server, String listed, String resolver) {
    PRIVATE.forEach(domain -> known.add("." + domain));
    known.add(name(server));
    for (String line : resolver.lines().toList()) {
      List<String> words = words(line);
      if (!words.isEmpty() && (words.get(0).equals("search") || words.get(0).equals("domain"))) {
        words.stream().skip(1).forEach(this::addSearched);
      }
    }
    boolean any = false;
    for (String one : words(listed.toLowerCase(Locale.ROOT))) {
      if (!ENTRY.matcher(one).matches()) {
        throw new IllegalArgumentException(
            "http.hosts: value=\"%s\" allowed=a host's name without its port, *.DOMAIN, or *"
                .formatted(one));
      }
      any |= one.equals("*");
      known.add(name(one.startsWith("*.") ? one.substring(1) : one));
    }
    all = any;
  }

  private static List<String> words(String text) {
    return SEPARATOR.splitAsStream(text).filter(word -> !word.isEmpty()).toList();
  }

  /** A domain of one label is a whole top-level domain if it is no private one. */
  private void addSearched(String domain) {
    String plain = name(domain);
    if (plain.contains(".")) {
      known.add("." + plain);
    }
  }

  /** What this host's DNS searches; nothing if it has no such file. */
  static String resolver() {
    try {
      return Files.readString(Path.of("/etc/resolv.conf"), StandardCharsets.ISO_8859_1);
    } catch (IOException none) {
      return "";
    }
  }

  /** A host without its port and a dot at the end. */
  private static String name(String host) {
    return host.toLowerCase(Locale.ROOT).replaceAll(":\\d*$", "").replaceAll("\\.$", "");
  }

  /** Whether a {@code Host} header names this server; without one, the client is no browser. */
  boolean include(@Nullable String header) {
    if (all || header == null || header.isEmpty()) {
      return true;
    }
    String name = name(header);
    boolean address = header.startsWith("[") || NetUtil.isValidIpV4Address(name);
    if (address || !name.contains(".") || known.contains(name)) {
      return true;
    }
    return known.stream().anyMatch(domain -> domain.startsWith(".") && name.endsWith(domain));
  }
}
