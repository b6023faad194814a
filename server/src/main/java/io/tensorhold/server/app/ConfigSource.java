package io.tensorhold.server.app;

import com.fasterxml.jackson.core.JsonParser;
import com.fasterxml.jackson.core.JsonProcessingException;
import com.fasterxml.jackson.databind.DeserializationFeature;
import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.ObjectMapper;
import com.fasterxml.jackson.databind.exc.MismatchedInputException;
import com.fasterxml.jackson.databind.node.ObjectNode;
import com.fasterxml.jackson.dataformat.yaml.YAMLFactory;
import io.tensorhold.server.base.Spelling;
import java.io.IOException;
import java.lang.reflect.InvocationTargetException;
import java.lang.reflect.RecordComponent;
import java.nio.charset.StandardCharsets;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.HashSet;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Locale;
import java.util.Map;
import java.util.Set;
import java.util.regex.Pattern;
import org.jspecify.annotations.Nullable;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/**
 * Where a server's configuration comes from: defaults, then a YAML file, then the environment, then
 * flags. A key that is not in {@link ServerConfig} is refused. Of a variable it is only warned,
 * since the environment is shared with other programs.
 */
final class ConfigSource {
  private static final Logger log = LoggerFactory.getLogger(ConfigSource.class);

  /** Keys of files, where {@code ~/} is the home directory. */
  private static final Set<String> PATHS =
      Set.of("data-dir", "tls.certificate", "tls.key", "tls.ca", "tls.client-ca", "log.audit");

  /** Variables that are no keys: that of the log, and what Kubernetes says of services. */
  private static final Pattern OTHER_VARIABLES =
      Pattern.compile("TENSORHOLD_LOG_LEVEL|.*_(SERVICE|PORT)(_.*)?");

  /** Strings, integers and booleans. */
  private final Map<String, Object> values = new LinkedHashMap<>();

  /** What clients read from the environment too: a shell may have them for a client. */
  private static final Set<String> CLIENTS = Set.of("tls.certificate", "tls.key", "tls.ca");

  /** Without it anybody gets in, so a slip in the environment must not turn it off. */
  private static final String CLIENT_AUTHORITY = "tls.client-ca";

  private final Set<String> keys = values.keySet();

  /** Keys that the file sets. */
  private final Set<String> inFile = new HashSet<>();

  private final Map<String, String> environment;

  private ConfigSource(Map<String, String> environment) {
    this.environment = environment;
    collect("", ServerConfig.DEFAULTS);
  }

  /**
   * The configuration.
   *
   * @param args flags {@code --key value} or {@code --key=value}; {@code --config FILE} names the
   *     file
   * @throws StartFailure naming what is wrong, and where
   */
  static ServerConfig read(String[] args, Map<String, String> environment) {
    ConfigSource source = new ConfigSource(environment);
    Map<String, String> flags = source.flags(args);
    String file = flags.remove("config");
    if (file == null) {
      file = environment.get("TENSORHOLD_CONFIG");
    }
    if (file != null) {
      source.overlayFile(Path.of(source.expanded(file)));
    }
    source.warnOfSlips(flags);
    for (String key : List.copyOf(source.keys)) {
      String value = environment.get(variable(key));
      if (value != null && !source.isForClients(key, value, flags) && !source.isKept(key, value)) {
        source.set(key, value);
      }
    }
    boolean had = source.hasClientAuthority();
    flags.forEach(source::set);
    if (had && !source.hasClientAuthority()) {
      log.warn("--{} is empty, so clients need no certificates", CLIENT_AUTHORITY);
    }
    source.refuseMisspelledClientAuthority();
    return source.section("", ServerConfig.class);
  }

  /** Names variables that are misspelled, or that empty a key of the file. */
  private void warnOfSlips(Map<String, String> flags) {
    List<String> known = keys.stream().map(ConfigSource::variable).toList();
    Set<String> sections = new HashSet<>();
    for (String key : keys) {
      if (key.contains(".")) {
        sections.add(variable(key.substring(0, key.indexOf('.') + 1)));
      }
      String value = environment.get(variable(key));
      boolean empties =
          value != null && value.isBlank() && !String.valueOf(values.get(key)).isBlank();
      if (empties && inFile.contains(key) && !key.startsWith("tls.") && !flags.containsKey(key)) {
        log.warn(
            "{} is empty, and so turns off {} of the configuration file: unset it if that is not meant",
            variable(key),
            key);
      }
    }
    for (String name : environment.keySet()) {
      boolean similar =
          sections.stream().anyMatch(name::startsWith)
              || known.stream().anyMatch(one -> one.replace("_", "").equals(name.replace("_", "")));
      if (similar && !known.contains(name) && !OTHER_VARIABLES.matcher(name).matches()) {
        String nearest = Spelling.nearest(name, known);
        log.warn(
            "{} is no setting, and is ignored{}",
            name,
            nearest == null ? "" : "; did you mean " + nearest + "?");
      }
    }
  }

  /** Whether a key keeps the file's value, since its variable is empty, as in an unset template. */
  private boolean isKept(String key, String value) {
    boolean kept = key.equals(CLIENT_AUTHORITY) && value.isBlank() && hasClientAuthority();
    if (kept) {
      log.warn(
          "{} is empty, and is ignored: to let clients in without certificates, take {} out of the configuration file",
          variable(key),
          key);
    }
    return kept;
  }

  private boolean hasClientAuthority() {
    return !String.valueOf(values.get(CLIENT_AUTHORITY)).isBlank();
  }

  private void refuseMisspelledClientAuthority() {
    String meant = variable(CLIENT_AUTHORITY);
    environment.forEach(
        (name, value) -> {
          boolean similar =
              name.matches("TENSORHOLD_(TLS_?)?CLIENTS?[-_]?CA(_.*)?")
                  || (name.startsWith("TENSORHOLD_TLS_")
                      && Spelling.nearest(
                              name.substring("TENSORHOLD_TLS_".length()), List.of("CLIENT_CA"))
                          != null);
          if (similar && !name.equals(meant) && !value.isBlank() && !hasClientAuthority()) {
            throw new StartFailure(
                "%s is no setting, and clients would need no certificates: name it %s, or unset it"
                    .formatted(name, meant));
          }
        });
  }

  /**
   * Whether a variable is left to clients: it contradicts the file, or it is an authority alone,
   * which is all that a client needs.
   */
  private boolean isForClients(String key, String value, Map<String, String> flags) {
    if (!CLIENTS.contains(key) || flags.containsKey(key)) {
      return false;
    }
    if (inFile.contains(key)) {
      if (!value.equals(values.get(key))) {
        log.warn(
            "{} is ignored, which clients read too: {} is {}, as the configuration file says",
            variable(key),
            key,
            values.get(key));
      }
      return true;
    }
    return key.equals("tls.ca")
        && !environment.containsKey(variable("tls.certificate"))
        && !environment.containsKey(variable("tls.key"))
        && !inFile.contains("tls.certificate")
        && !flags.containsKey("tls.certificate");
  }

  /** A record of the configuration with the values of its keys. */
  private <T extends Record> T section(String prefix, Class<T> kind) {
    RecordComponent[] parts = kind.getRecordComponents();
    Class<?>[] types = new Class<?>[parts.length];
    Object[] arguments = new Object[parts.length];
    for (int i = 0; i < parts.length; i++) {
      types[i] = parts[i].getType();
      String key = prefix + key(parts[i]);
      arguments[i] =
          types[i].isRecord()
              ? section(key + ".", types[i].asSubclass(Record.class))
              : values.get(key);
    }
    try {
      return kind.getConstructor(types).newInstance(arguments);
    } catch (InvocationTargetException e) {
      throw new StartFailure("configuration: " + e.getCause().getMessage());
    } catch (ReflectiveOperationException e) {
      throw new IllegalStateException(e);
    }
  }

  /** The key of {@code flushLogBytes} is {@code flush-log-bytes}. */
  private static String key(RecordComponent part) {
    return part.getName().replaceAll("([A-Z])", "-$1").toLowerCase(Locale.ROOT);
  }

  static String variable(String key) {
    return "TENSORHOLD_" + key.toUpperCase(Locale.ROOT).replace('.', '_').replace('-', '_');
  }

  /** Every key, for the help. */
  static List<String> allKeys() {
    return List.copyOf(new ConfigSource(Map.of()).keys);
  }

  private Map<String, String> flags(String[] args) {
    Map<String, String> flags = new LinkedHashMap<>();
    for (int i = 0; i < args.length; i++) {
      if (!args[i].startsWith("--")) {
        throw new StartFailure(
            "argument \"%s\": flags are --key value; see --help".formatted(args[i]));
      }
      int equals = args[i].indexOf('=');
      String key = args[i].substring(2, equals > 0 ? equals : args[i].length());
      if (!keys.contains(key) && !key.equals("config")) {
        throw unknown("flag --" + key, key, "--");
      }
      if (equals > 0) {
        flags.put(key, args[i].substring(equals + 1));
      } else if (i + 1 < args.length && !args[i + 1].startsWith("--")) {
        flags.put(key, args[++i]);
      } else {
        throw new StartFailure("flag %s has no value".formatted(args[i]));
      }
    }
    return flags;
  }

  private void collect(String prefix, Record section) {
    for (RecordComponent part : section.getClass().getRecordComponents()) {
      try {
        Object value = part.getAccessor().invoke(section);
        if (value instanceof Record inner) {
          collect(prefix + key(part) + ".", inner);
        } else {
          values.put(prefix + key(part), value);
        }
      } catch (ReflectiveOperationException e) {
        throw new IllegalStateException(e);
      }
    }
  }

  private void overlayFile(Path file) {
    JsonNode root;
    try {
      root =
          new ObjectMapper(new YAMLFactory().enable(JsonParser.Feature.STRICT_DUPLICATE_DETECTION))
              .enable(DeserializationFeature.FAIL_ON_TRAILING_TOKENS) // of a second document
              .readTree(decoded(Files.readAllBytes(file)));
    } catch (MismatchedInputException e) {
      throw new StartFailure(
          "configuration file %s has several documents: keep one, and remove the line ---"
              .formatted(file));
    } catch (JsonProcessingException e) {
      throw new StartFailure(
          "configuration file %s, line %d: %s"
              .formatted(
                  file,
                  e.getLocation() == null ? 0 : e.getLocation().getLineNr(),
                  e.getOriginalMessage()));
    } catch (IOException e) {
      throw new StartFailure(
          "configuration file %s can't be read: %s".formatted(file, e.getMessage()));
    }
    Set<String> found = inFile;
    if (root instanceof ObjectNode object) {
      overlay(file, "", object, found);
    } else if (!root.isMissingNode() && !root.isNull()) {
      throw new StartFailure("configuration file %s holds no keys".formatted(file));
    }
    if (found.isEmpty()) {
      log.info("configuration file {} sets nothing: every key has its default", file);
    }
  }

  /** The text of a file: UTF-8, or UTF-16 with its byte-order mark. */
  private static String decoded(byte[] bytes) {
    int mark = bytes.length < 2 ? 0 : ((bytes[0] & 0xff) << 8) | (bytes[1] & 0xff);
    String text =
        new String(
            bytes,
            mark == 0xfffe || mark == 0xfeff ? StandardCharsets.UTF_16 : StandardCharsets.UTF_8);
    return text.startsWith("\ufeff") ? text.substring(1) : text;
  }

  private void overlay(Path file, String prefix, ObjectNode from, Set<String> found) {
    for (Map.Entry<String, JsonNode> field : from.properties()) {
      String key = prefix + field.getKey();
      JsonNode value = field.getValue();
      boolean section = keys.stream().anyMatch(known -> known.startsWith(key + "."));
      if (section && value instanceof ObjectNode inner) {
        overlay(file, key + ".", inner, found);
      } else if (section && !value.isNull()) {
        throw new StartFailure(
            "%s in %s is a section, with keys such as %s"
                .formatted(
                    key,
                    file,
                    keys.stream().filter(k -> k.startsWith(key + ".")).findFirst().orElseThrow()));
      } else if (!section && !keys.contains(key)) {
        throw unknown("key %s in %s".formatted(key, file), key, "");
      } else if (value.isNull() && key.equals(CLIENT_AUTHORITY)) {
        log.warn("{} in {} has no value: without one, clients need no certificates", key, file);
      } else if (!value.isNull()) {
        if (!found.add(key)) {
          throw new StartFailure("%s is set twice in %s: keep one".formatted(key, file));
        }
        set(key, text(file, key, value));
      }
    }
  }

  private static String text(Path file, String key, JsonNode value) {
    String text = value.asText();
    if (key.equals("join") && value.isArray()) {
      List<String> all = new ArrayList<>();
      value.forEach(one -> all.add(one.isValueNode() ? one.asText() : one.toString()));
      text = String.join(",", all);
    } else if (!value.isValueNode()) {
      throw new StartFailure(
          "%s in %s: value=%s allowed=a single value".formatted(key, file, value));
    }
    if (text.indexOf('\ufffd') >= 0) { // what stands for bytes that can't be decoded
      throw new StartFailure(
          "%s in %s: value=\"%s\" is not encoded in UTF-8: save the file as UTF-8"
              .formatted(key, file, text));
    }
    return text;
  }

  /** A path, with the home directory in place of {@code ~}; an existing file of that name wins. */
  private String expanded(String path) {
    if (!(path.equals("~") || path.startsWith("~/")) || Files.exists(Path.of(path))) {
      return path;
    }
    return environment.getOrDefault("HOME", System.getProperty("user.home")) + path.substring(1);
  }

  private StartFailure unknown(String what, String key, String dashes) {
    String nearest = nearest(key);
    return new StartFailure(
        "unknown %s%s"
            .formatted(
                what,
                nearest == null
                    ? "; known are " + String.join(", ", keys)
                    : "; did you mean " + dashes + nearest + "?"));
  }

  private @Nullable String nearest(String key) {
    if (Set.of("host", "port", "bind", "address").contains(key)) { // as other servers call it
      return "listen";
    }
    String tail = key.substring(key.lastIndexOf('.') + 1);
    for (String known : keys) {
      if (known.endsWith(tail) || known.replace("-", "").equals(key.replace("_", ""))) {
        return known;
      }
    }
    return Spelling.nearest(key, keys);
  }

  private void set(String key, String value) {
    Object before = values.get(key);
    if (before instanceof Boolean) {
      values.put(key, isTrue(key, value.strip()));
    } else if (before instanceof Integer) {
      try {
        values.put(key, Integer.parseInt(value.strip()));
      } catch (NumberFormatException e) {
        throw new StartFailure("%s: value=\"%s\" allowed=a whole number".formatted(key, value));
      }
    } else {
      values.put(key, PATHS.contains(key) ? expanded(value) : value);
    }
  }

  private static boolean isTrue(String key, String value) {
    return switch (value.toLowerCase(Locale.ROOT)) {
      case "true", "yes", "on" -> true;
      case "false", "no", "off" -> false;
      default ->
          throw new StartFailure("%s: value=\"%s\" allowed=true, false".formatted(key, value));
    };
  }
}
