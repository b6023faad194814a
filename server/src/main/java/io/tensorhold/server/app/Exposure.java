package io.tensorhold.server.app;

import io.tensorhold.server.catalog.AccessTable;
import java.net.InetAddress;
import java.net.UnknownHostException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.List;
import java.util.function.BooleanSupplier;
import java.util.function.Supplier;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/**
 * Says in words what protects a server too little that listens beyond its own host; empty if it
 * does not, or is protected.
 *
 * @param hosts that it listens on
 * @param hasCatalog whether it has a replica of the catalog
 * @param marker file that exists in a cluster with access control. A server that has it and no
 *     catalog tells nobody anything
 */
record Exposure(
    List<String> hosts,
    boolean tls,
    Supplier<AccessTable> access,
    BooleanSupplier hasCatalog,
    Path marker)
    implements Supplier<String> {
  private static final Logger log = LoggerFactory.getLogger(Exposure.class);

  @Override
  public String get() {
    if (hosts.stream().allMatch(Exposure::isLoopback)) {
      return "";
    }
    List<String> missing = new ArrayList<>();
    if (!access.get().enforced() && (hasCatalog.getAsBoolean() || !Files.exists(marker))) {
      String command = access.get().initialized() ? "on" : "init";
      missing.add("without access control (tensorhold access %s)".formatted(command));
    }
    if (!tls) {
      missing.add("without TLS (tls.certificate)");
    }
    return missing.isEmpty() ? "" : "listens beyond its host " + String.join(" and ", missing);
  }

  private static boolean isLoopback(String host) {
    try {
      return InetAddress.getByName(host).isLoopbackAddress();
    } catch (UnknownHostException unknown) {
      return false;
    }
  }

  void warn() {
    String exposed = get();
    if (!exposed.isEmpty()) {
      log.warn("this server {}: docs/access.md", exposed);
    }
  }
}
