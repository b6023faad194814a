package io.tensorhold.client.checkpoint;

import java.io.File;
import java.io.IOException;
import java.nio.file.DirectoryStream;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.List;
import java.util.Locale;
import java.util.TreeSet;
import java.util.regex.Pattern;
import java.util.stream.Stream;

/** Finds the checkpoint in a folder, as transformers does, or says what the folder is instead. */
final class ModelFolder {
  /** What transformers looks for, in its order; then adapters of PEFT. */
  private static final List<String> USUAL =
      List.of(
          "model.safetensors",
          "model.safetensors.index.json",
          "pytorch_model.bin",
          "pytorch_model.bin.index.json",
          "adapter_model.safetensors",
          "adapter_model.bin");

  private static final List<String> ENDINGS =
      Stream.concat(Checkpoint.SUFFIXES.stream(), Stream.of(".ckpt", ".pth.tar", ".th")).toList();

  /** What trainers save beside the weights. */
  private static final Pattern TRAINING_STATE =
      Pattern.compile(
          "(optimizer|scheduler|lr_scheduler|scaler|sampler|rng_state|random_states|training_args"
              + "|trainer_state)([^a-z].*)?|.*optim_states\\.pt");

  private static final Pattern MODULE = Pattern.compile("[0-9]+_[A-Za-z]+");
  private static final int MAX_FILES = 100_000;
  private static final int MOST_NAMED = 8;

  private final Path folder;
  private final TreeSet<String> names = new TreeSet<>();

  private ModelFolder(Path folder) throws IOException {
    this.folder = folder;
    try (DirectoryStream<Path> files = Files.newDirectoryStream(folder)) {
      for (Path file : files) {
        if (names.size() == MAX_FILES) {
          throw new CheckpointException(
              folder, "holds more than " + MAX_FILES + " files; name the checkpoint itself");
        }
        names.add(String.valueOf(file.getFileName()));
      }
    }
  }

  /**
   * The name of the checkpoint to open; of one in parts the first.
   *
   * @throws CheckpointException if there is none, or several that could be meant
   */
  static String find(Path path) throws IOException {
    ModelFolder folder = new ModelFolder(path);
    for (String usual : USUAL) {
      if (folder.isFile(usual)) {
        int ending = usual.indexOf('.');
        String second = usual.substring(0, ending) + "_1" + usual.substring(ending);
        if (folder.isFile(second)) {
          throw new CheckpointException(
              path,
              "holds several models, as accelerate saves them: name one of them, such as %s or %s"
                  .formatted(usual, second));
        }
        return usual;
      }
    }
    if (folder.isFile(DistributedCheckpoint.METADATA)) {
      return DistributedCheckpoint.METADATA;
    }
    for (String ending : ENDINGS) {
      List<String> found = folder.checkpoints(ending);
      for (String stem : List.of("model", "pytorch_model", "diffusion_pytorch_model")) {
        if (found.contains(stem + ending)) {
          return stem + ending;
        }
      }
      if (found.size() == 1) {
        return found.getFirst();
      }
      if (found.size() > 1) {
        ModelParts.checkWhole(path.resolve(found.getFirst()));
        throw new CheckpointException(
            path,
            "holds several files *%s (%s, %s%s) and no model%s; name one of them"
                .formatted(
                    ending, found.get(0), found.get(1), found.size() > 2 ? " …" : "", ending));
      }
    }
    throw new CheckpointException(path, folder.instead());
  }

  private boolean isFile(String name) {
    return names.contains(name) && Files.isRegularFile(folder.resolve(name));
  }

  private List<String> checkpoints(String ending) {
    return ModelParts.withoutSiblings(
        names.stream()
            .filter(name -> name.toLowerCase(Locale.ROOT).endsWith(ending))
            .filter(name -> !name.startsWith(".") && !isTrainingState(name) && isFile(name))
            .filter(name -> ModelParts.ofOneRank(name) == null)
            .toList());
  }

  /** Whether a path is that of a model, or of an optimizer's state, which is as large. */
  static boolean isWeights(String path) {
    String name = path.substring(path.lastIndexOf('/') + 1).toLowerCase(Locale.ROOT);
    return !name.equals("training_args.bin")
        && Stream.concat(ENDINGS.stream(), Stream.of(".h5", ".msgpack")).anyMatch(name::endsWith);
  }

  private static boolean isTrainingState(String name) {
    return TRAINING_STATE.matcher(name.toLowerCase(Locale.ROOT)).matches();
  }

  /** What the folder is, since it holds no checkpoint, and what to do. */
  private String instead() {
    if (names.contains("zero_to_fp32.py")) {
      return "is a checkpoint of " + ModelParts.DEEPSPEED;
    }
    for (String name : names) {
      String trainer = ModelParts.ofOneRank(name);
      if (trainer != null) {
        return "is a checkpoint of " + trainer;
      }
      if (name.endsWith(".npz")) {
        return "holds arrays of NumPy or MLX (%s): save them with".formatted(name)
            + " safetensors.numpy.save_file(dict(numpy.load(FILE)), …)";
      }
    }
    if (names.contains("_CHECKPOINT_METADATA")
        || names.contains("_METADATA")
        || names.contains("manifest.ocdbt")) {
      return "is a checkpoint of Orbax (JAX): restore it there, and save its arrays with"
          + " safetensors.flax.save_file";
    }
    if (names.contains("saved_model.pb")
        || names.stream().anyMatch(n -> n.matches(".+\\.data-[0-9]{5}-of-[0-9]{5}"))) {
      return "is a checkpoint of TensorFlow: load it there, and save its variables with"
          + " safetensors.numpy.save_file";
    }
    for (String other : List.of("tf_model.h5", "flax_model.msgpack")) {
      if (names.contains(other)) {
        return "holds the model only as %s, which is not read: load it with transformers, and save"
                .formatted(other)
            + " it for PyTorch";
      }
    }
    List<String> below = below();
    if (!below.isEmpty()) {
      return "holds no checkpoint itself, but its folders do; name one of them: "
          + String.join(", ", below);
    }
    List<String> state = names.stream().filter(ModelFolder::isTrainingState).limit(3).toList();
    return (state.isEmpty()
            ? "holds no checkpoint"
            : "holds no model, but the state of a training run (%s), which has to be named itself"
                .formatted(String.join(", ", state)))
        + "; looked for *"
        + String.join(", *", ENDINGS);
  }

  /** Some folders with a model: of a trainer, of a pipeline of diffusers, of the cache. */
  private List<String> below() {
    Stream<String> snapshots =
        Stream.of(list(folder.resolve("snapshots"))).map(revision -> "snapshots/" + revision);
    return Stream.concat(names.stream(), snapshots)
        .filter(name -> !isTrainingState(name) && hasWeights(folder.resolve(name)))
        .limit(MOST_NAMED)
        .toList();
  }

  private static boolean hasWeights(Path folder) {
    return Stream.of(list(folder))
        .filter(file -> !isTrainingState(file))
        .anyMatch(
            file ->
                file.equals(DistributedCheckpoint.METADATA)
                    || ENDINGS.stream().anyMatch(file.toLowerCase(Locale.ROOT)::endsWith));
  }

  /** Folders of sentence-transformers' modules: {@code 1_Pooling}, {@code 2_Dense}. */
  static List<String> modules(Path folder) {
    return Stream.of(list(folder)).filter(ModelFolder::isModule).sorted().toList();
  }

  static boolean isModule(String folder) {
    return MODULE.matcher(folder).matches();
  }

  static String[] list(Path path) {
    String[] names = new File(path.toString()).list();
    return names == null ? new String[0] : names;
  }
}
