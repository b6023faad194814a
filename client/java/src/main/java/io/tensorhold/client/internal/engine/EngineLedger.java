package io.tensorhold.client.internal.engine;

import com.fasterxml.jackson.core.JsonProcessingException;
import com.fasterxml.jackson.databind.DeserializationFeature;
import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.ObjectMapper;
import io.tensorhold.client.checkpoint.CheckpointException;
import io.tensorhold.proto.v1.Version;
import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.NoSuchFileException;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.List;
import java.util.Objects;
import java.util.stream.Stream;
import org.jspecify.annotations.Nullable;

/**
 * What the updates of a folder are: {@code versions.json}.
 *
 * @param engine that they are for
 * @param model id of the one that the last update is of
 * @param name its name: a model that takes its place goes on with the updates
 * @param checkpoint state of the one that the engine starts with: from there, the updates lead to
 *     the last version
 * @param updates the latest ones, oldest first; the last may not have been written
 * @param boot during which the weights beside them are those of the last update; "": they may not
 *     be
 */
public record EngineLedger(
    String engine,
    long model,
    @Nullable String name,
    String checkpoint,
    List<Entry> updates,
    String boot) {
  private static final ObjectMapper JSON =
      new ObjectMapper().configure(DeserializationFeature.FAIL_ON_UNKNOWN_PROPERTIES, false);
  private static final Path BOOT = Path.of("/proc/sys/kernel/random/boot_id");
  private static final int KEPT = 1000;

  /**
   * An update.
   *
   * @param version its name
   * @param id of the version
   * @param sealed when it was, which tells it from one of another store with this id
   */
  public record Entry(int number, String version, long id, long sealed) {
    /** Whether this is the version that the update leads to. */
    public boolean leadsTo(Version one) {
      return one.getId() == id && one.getSealedUnixMs() == sealed;
    }
  }

  private static Path file(Path folder) {
    return folder.resolve("versions.json");
  }

  /** What a folder says, or what is given if it is new. */
  public static EngineLedger read(Path folder, EngineLedger initial) throws IOException {
    try {
      JsonNode found = JSON.readTree(Files.readAllBytes(file(folder)));
      if (Stream.of("engine", "checkpoint", "updates", "boot").allMatch(found::hasNonNull)) {
        return JSON.treeToValue(found, EngineLedger.class);
      }
    } catch (NoSuchFileException e) {
      return initial;
    } catch (JsonProcessingException e) {
      // refused below
    }
    throw new CheckpointException(file(folder), "is no list of updates: name another folder");
  }

  /** Whether the updates are for the engine of another ledger, and for its model by id or name. */
  public boolean continuedBy(EngineLedger other) {
    return engine.equals(other.engine)
        && (model == other.model || Objects.equals(name, other.name));
  }

  /** The same, and from now on of another model. */
  public EngineLedger of(long id, String named) {
    return new EngineLedger(engine, id, named, checkpoint, updates, boot);
  }

  /** The same with one more update, in place of those that it is not later than. */
  public EngineLedger with(Entry update) {
    List<Entry> all = new ArrayList<>(updates);
    all.removeIf(known -> known.number() >= update.number());
    all.add(update);
    return new EngineLedger(
        engine,
        model,
        name,
        checkpoint,
        all.subList(Math.max(0, all.size() - KEPT), all.size()),
        "");
  }

  /** The same where the last update is there, and the weights are as it leaves them. */
  public EngineLedger written(String start) {
    return new EngineLedger(engine, model, name, start, updates, present());
  }

  /** The same where the weights may be anything. */
  public EngineLedger withoutWeights() {
    return new EngineLedger(engine, model, name, checkpoint, updates, "");
  }

  /** Whether the weights can be relied on: the system may have lost writes when it stopped. */
  public boolean describesWeights() {
    return !boot.isEmpty() && boot.equals(present());
  }

  private static String present() {
    try {
      return Files.readString(BOOT).strip();
    } catch (IOException e) {
      return ""; // not Linux
    }
  }

  /** Puts it on disk. */
  public void write(Path folder) throws IOException {
    Durable.replace(file(folder), JSON.writeValueAsBytes(this));
  }
}
