package io.tensorhold.client.checkpoint;

import io.tensorhold.client.internal.file.FileStamp;
import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.Collection;
import java.util.HashSet;
import java.util.Iterator;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Locale;
import java.util.Map;
import java.util.Set;
import java.util.regex.Matcher;
import java.util.regex.Pattern;
import java.util.stream.IntStream;
import org.jspecify.annotations.Nullable;

/**
 * The files of a model in parts: those that an index names, or {@code NAME-00001-of-00003.ENDING}
 * and its siblings. One part alone is not a model.
 *
 * @param stem what all names begin with
 * @param number of this part, from 1 on
 */
record ModelParts(String stem, int number, int count, int digits, String ending) {
  private static final Pattern NAME =
      Pattern.compile("(.+)-([0-9]{4,6})-of-([0-9]{4,6})((?:\\..+)?)");

  /**
   * Files and folders of tensor parallelism: Meta's LLaMA, DeepSpeed with Megatron, and Megatron.
   */
  private static final Pattern SLICE =
      Pattern.compile(
          "(consolidated\\.|mp_rank_)([0-9]{2})(\\.pth|_model_states\\.pt|(?:_[0-9]{3})?)");

  /** What one rank has under DeepSpeed's ZeRO: parts of parameters, also if it is alone. */
  private static final Pattern ZERO =
      Pattern.compile("(?:bf16_)?zero_pp_rank_[0-9]+_mp_rank_[0-9]+_(?:model|optim)_states\\.pt");

  /** The same under FSDP. */
  private static final Pattern FSDP = Pattern.compile(".*_fsdp(?:_[0-9]+)?_rank[0-9]+\\.bin");

  static final String DEEPSPEED =
      "DeepSpeed: make a model of it with the `python zero_to_fp32.py` that lies there or in the"
          + " folder above, and load that";

  private static final String OF_FSDP =
      "FSDP: save the model with fsdp_state_dict_type=FULL_STATE_DICT";

  /** The trainer of a file that has what one rank has, and what to do; null: it may be a model. */
  static @Nullable String ofOneRank(String name) {
    return ZERO.matcher(name).matches() ? DEEPSPEED : FSDP.matcher(name).matches() ? OF_FSDP : null;
  }

  /**
   * Refuses a file that has a slice of each tensor, with others beside it: it looks like a model,
   * and is none.
   */
  static void checkWhole(Path path) throws CheckpointException {
    String name = String.valueOf(path.getFileName());
    String trainer = ofOneRank(name);
    if (trainer != null) {
      throw new CheckpointException(path, "is one rank's part of a checkpoint of " + trainer);
    }
    Path folder = path.toAbsolutePath().getParent();
    for (Path one : folder == null ? List.of(path) : List.of(path, folder)) {
      Matcher matcher = SLICE.matcher(String.valueOf(one.getFileName()));
      if (!matcher.matches()) {
        continue;
      }
      String other = other(matcher);
      if (Files.exists(one.resolveSibling(other))) {
        throw new CheckpointException(
            path,
            ("has a slice of each tensor, and %s another one: join them first, those of LLaMA with"
                    + " transformers' convert_llama_weights_to_hf.py")
                .formatted(other));
      }
    }
  }

  /** The name of another rank's file: of the first one, or the one behind it. */
  private static String other(Matcher name) {
    return name.group(1) + (name.group(2).equals("00") ? "01" : "00") + name.group(3);
  }

  /** The parts that a file is one of; null if its name says that it is whole. */
  static @Nullable ModelParts of(String name) {
    Matcher matcher = NAME.matcher(name);
    if (!matcher.matches()) {
      return null;
    }
    int number = Integer.parseInt(matcher.group(2));
    int count = Integer.parseInt(matcher.group(3));
    return count < 2 || number < 1 || number > count
        ? null
        : new ModelParts(
            matcher.group(1), number, count, matcher.group(2).length(), matcher.group(4));
  }

  private String name(int part) {
    String format = "%s-%0" + digits + "d-of-%0" + digits + "d%s";
    return String.format(Locale.ROOT, format, stem, part, count, ending);
  }

  /** The name without its number, which all parts have. */
  String set() {
    return name(0);
  }

  /**
   * Opens all parts as one checkpoint.
   *
   * @param path one of them
   */
  Checkpoint open(Path path) throws IOException {
    for (int part = 1; part <= count; part++) {
      if (!Files.exists(path.resolveSibling(name(part)))) {
        throw new CheckpointException(
            path,
            "is one of %d parts of a model, and %s is missing beside it: fetch it, too"
                .formatted(count, name(part)));
      }
    }
    List<String> names = IntStream.rangeClosed(1, count).mapToObj(this::name).toList();
    Path index = path.resolveSibling(stem + ending + ".index.json");
    return hasAliases(index, names)
        ? openIndex(index)
        : open(path, names, null, HeapBudget.ofHeap(path));
  }

  /** Whether an index is that of these parts and has aliases, which no part has. */
  private static boolean hasAliases(Path index, List<String> names) throws IOException {
    try (OpenFile file = OpenFile.open(index)) {
      SafetensorsIndex read = SafetensorsIndex.parse(file, HeapBudget.ofHeap(index));
      return Set.copyOf(read.files()).equals(Set.copyOf(names))
          && SafetensorsAliases.any(read.metadata(), read.fileOf().keySet());
    } catch (CheckpointException missingOrOfOthers) {
      return false;
    }
  }

  /** Opens the parts that an index names. */
  static Checkpoint openIndex(Path path) throws IOException {
    HeapBudget heap = HeapBudget.ofHeap(path);
    SafetensorsIndex index;
    try (OpenFile file = OpenFile.open(path)) {
      index = SafetensorsIndex.parse(file, heap);
    }
    return open(path, index.files(), index, heap);
  }

  private static Checkpoint open(
      Path path, Collection<String> names, @Nullable SafetensorsIndex index, HeapBudget heap)
      throws IOException {
    if (names.size() > ReferencedFiles.MAX_FILES) {
      throw new CheckpointException(
          path,
          "has %d parts, the limit is %d: save it as fewer"
              .formatted(names.size(), ReferencedFiles.MAX_FILES));
    }
    ReferencedFiles files = new ReferencedFiles(path);
    Map<Path, FileStamp> before = new LinkedHashMap<>();
    for (String name : names) {
      Path part = files.resolve(name);
      before.put(part, FileStamp.of(part));
    }
    Iterator<Path> first = before.keySet().iterator();
    Checkpoint all =
        !first.hasNext() || FileKind.of(first.next()) == FileKind.SAFETENSORS
            ? SafetensorsCheckpoint.openAll(path, files, names, index, heap)
            : JoinedCheckpoint.open(path, files, names, index, heap);
    try {
      for (Map.Entry<Path, FileStamp> part : before.entrySet()) {
        if (!FileStamp.of(part.getKey()).equals(part.getValue())) { // others may be of the next set
          throw UnchangedChannel.changed(part.getKey());
        }
      }
      return all;
    } catch (Throwable e) {
      all.close();
      throw e;
    }
  }

  /** Refuses a GGUF file that says it is a part, and whose name does not lead to the others. */
  static Checkpoint whole(Path path, Checkpoint file) throws IOException {
    if (file instanceof GgufCheckpoint gguf && gguf.splits() > 1) {
      file.close();
      throw new CheckpointException(
          path,
          ("is one of %d parts of a model, as its split.count says: name them as they were,"
                  + " NAME-00001-of-%05d.gguf and so on, in one folder")
              .formatted(gguf.splits(), gguf.splits()));
    }
    return file;
  }

  /** Names of a folder's files, of parts those of the first that is there. */
  static List<String> withoutSiblings(Collection<String> names) {
    Set<String> seen = new HashSet<>();
    return names.stream()
        .filter(
            name -> {
              ModelParts parts = of(name);
              return seen.add(
                  parts == null || RankSlices.isNamed(name) ? RankSlices.set(name) : parts.set());
            })
        .toList();
  }
}
