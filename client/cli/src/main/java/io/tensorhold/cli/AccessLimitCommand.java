package io.tensorhold.cli;

import io.tensorhold.proto.v1.IdentityLimits;
import io.tensorhold.server.base.ByteSize;
import java.util.List;
import java.util.concurrent.Callable;
import org.jspecify.annotations.Nullable;
import picocli.CommandLine.Command;
import picocli.CommandLine.Mixin;
import picocli.CommandLine.Option;
import picocli.CommandLine.Parameters;

/** Sets what an identity may take. */
@Command(
    name = "limit",
    mixinStandardHelpOptions = true,
    description = {
      "Limit what the clients of an identity take together. Limits that are not named stay; 0 removes"
          + " one.",
      "Rates and bytes in flight are those of each server."
    },
    footer = {
      "",
      "Examples:",
      "  tensorhold access limit trainer --models 20 --stored-bytes 2TiB",
      "  tensorhold access limit trainer --bytes-per-second 500MiB --requests-per-second 0"
    })
final class AccessLimitCommand implements Callable<Integer> {
  @Mixin private Globals globals = new Globals();

  @Parameters(paramLabel = "NAME", description = "The identity.")
  private String name = "";

  @Option(names = "--models", paramLabel = "N", description = "Models that it created.")
  private @Nullable Long models;

  @Option(
      names = "--stored-bytes",
      paramLabel = "SIZE",
      description = "Size of their tensors, as `ls` shows it.")
  private @Nullable String storedBytes;

  @Option(
      names = "--bytes-in-flight",
      paramLabel = "SIZE",
      description = "Pushes that are not acknowledged and answers that were not read.")
  private @Nullable String bytesInFlight;

  @Option(names = "--requests-per-second", paramLabel = "N", description = "Requests.")
  private @Nullable Long requestsPerSecond;

  @Option(
      names = "--bytes-per-second",
      paramLabel = "SIZE",
      description = "Requests and answers together.")
  private @Nullable String bytesPerSecond;

  @Override
  public Integer call() {
    AccessCommand.requireIdentity(name);
    IdentityLimits.Builder limits = IdentityLimits.newBuilder();
    if (models != null) {
      limits.setModels(models);
    }
    if (storedBytes != null) {
      limits.setStoredBytes(bytes("--stored-bytes", storedBytes));
    }
    if (bytesInFlight != null) {
      limits.setBytesInFlight(bytes("--bytes-in-flight", bytesInFlight));
    }
    if (requestsPerSecond != null) {
      limits.setRequestsPerSecond(requestsPerSecond);
    }
    if (bytesPerSecond != null) {
      limits.setBytesPerSecond(bytes("--bytes-per-second", bytesPerSecond));
    }
    if (limits.getAllFields().isEmpty()) {
      throw new CliFailure("which limit? For example --models 20; --help lists them");
    }
    return AccessCommand.change(
        globals,
        "limits of %s: %s".formatted(name, String.join(", ", texts(limits.build()))),
        access -> {
          boolean granted =
              access.rules().getIdentitiesList().stream()
                  .anyMatch(one -> one.getName().equals(name) && one.getGrantsCount() > 0);
          access.limit(name, limits.build());
          if (!granted) {
            Output.error(
                "%s has no grants; if the name is misspelt, `tensorhold access revoke` removes it"
                    .formatted(name));
          }
        });
  }

  private static long bytes(String option, String size) {
    try {
      return ByteSize.of(option, size).bytes();
    } catch (IllegalArgumentException e) {
      throw new CliFailure(String.valueOf(e.getMessage()));
    }
  }

  /** Each limit as on the command line. */
  static List<String> texts(IdentityLimits limits) {
    return limits.getAllFields().entrySet().stream()
        .map(
            limit -> {
              String option = limit.getKey().getName().replace('_', '-');
              long value = (Long) limit.getValue();
              if (value == 0) {
                return option + " unlimited";
              }
              return option + " " + (option.contains("bytes") ? Output.bytes(value) : value);
            })
        .toList();
  }
}
