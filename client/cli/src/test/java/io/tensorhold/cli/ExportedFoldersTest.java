package io.tensorhold.cli;

import static io.tensorhold.cli.UploadedFiles.assertSame;

import org.junit.jupiter.api.Test;

/** Exports to folders that are not there yet, or have an earlier export. */
class ExportedFoldersTest extends Uploading {
  @Test
  void aNameWithASlashAtItsEndIsAFolder() throws Exception {
    hub.commit(created("team/slash"), model(1)).json();
    done("export", "team/slash@commit-1", folder + "/new/first/");
    assertSame("first", UploadedFiles.in(folder.resolve("new/first")), model(1));
  }
}
