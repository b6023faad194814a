package io.tensorhold.client.checkpoint;

import io.tensorhold.wire.FileNames;
import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.LinkOption;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.Collection;
import java.util.List;
import java.util.function.Predicate;
import java.util.stream.Stream;

/**
 * The files of a folder that are neither its checkpoint nor {@link FolderFiles}: pictures, scripts,
 * results. Small ones can travel along, and all others are named. Hidden files are neither.
 *
 * @param small paths within the folder, those nearer to its top first
 * @param leftOut paths of files, and of folders with a slash at their end
 */
record OtherFiles(List<String> small, List<String> leftOut) {
  private static final long SMALL_BYTES = 10 << 20;

  /** A folder with more entries has data, not a model's files. */
  private static final int MOST_ENTRIES = 256;

  /**
   * Those of a folder.
   *
   * @param known paths of the files that are loaded anyway
   */
  static OtherFiles of(Path folder, Predicate<String> known) {
    OtherFiles found = new OtherFiles(new ArrayList<>(), new ArrayList<>());
    List<String> folders = new ArrayList<>(List.of(""));
    for (int i = 0; i < folders.size(); i++) {
      String inner = folders.get(i);
      List<String> paths = entries(folder, inner);
      boolean whole = paths.stream().noneMatch(known);
      if (i > MOST_ENTRIES
          || (i > 0 && whole && (paths.size() > MOST_ENTRIES || hasWeights(paths)))) {
        found.leftOut.add(inner);
        continue;
      }
      for (String path : paths) {
        if (Files.isDirectory(folder.resolve(path), LinkOption.NOFOLLOW_LINKS)) {
          folders.add(path + "/");
        } else if (!known.test(path)) {
          (travels(folder, path) ? found.small : found.leftOut).add(path);
        }
      }
    }
    return found;
  }

  private static List<String> entries(Path folder, String inner) {
    return Stream.of(ModelFolder.list(folder.resolve(inner)))
        .filter(name -> !name.startsWith(".") && !name.equals("__pycache__"))
        .sorted()
        .map(name -> inner + name)
        .toList();
  }

  /** Such as a trainer's checkpoint-500, or the model once more in onnx. */
  private static boolean hasWeights(Collection<String> paths) {
    return paths.stream().anyMatch(ModelFolder::isWeights);
  }

  private static boolean travels(Path folder, String path) {
    try {
      Path file = folder.resolve(path);
      return FileNames.isInside(path)
          && !ModelFolder.isWeights(path)
          && Files.isRegularFile(file)
          && Files.size(file) <= SMALL_BYTES;
    } catch (IOException e) {
      return false;
    }
  }
}
