package io.tensorhold.cli;

import static org.assertj.core.api.Assertions.assertThat;

import com.fasterxml.jackson.databind.JsonNode;
import io.tensorhold.client.ModelHandle;
import io.tensorhold.client.NextEdition;
import io.tensorhold.client.TensorholdClient;
import io.tensorhold.proto.v1.Commit;
import io.tensorhold.proto.v1.ModelSpec;
import io.tensorhold.proto.v1.Version;
import java.util.ArrayList;
import java.util.List;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.extension.ExtendWith;

/** A model whose commits have more text than one message of the protocol holds. */
@ExtendWith(SharedServer.class)
@Tag("long")
class LongCommitMessagesTest {
  private static final int COMMITS = 180;

  /** Three bytes a character. */
  private static final String TEXT = "€".repeat(16_000);

  private static final TensorholdClient client = SharedServer.client();
  private static final HubClient hub = new HubClient(SharedServer.http(), "");

  @BeforeAll
  static void commit() {
    ModelSpec empty = ModelSpec.newBuilder().setName("wordy").build();
    ModelHandle model = client.create(empty);
    Version main = null;
    for (int i = 0; i < COMMITS; i++) {
      Commit said = Commit.newBuilder().setTitle("Step " + i).setDescription(TEXT).build();
      try (NextEdition next = client.versions(model).nextEdition(empty, null)) {
        main = next.publish("v" + i, said, main);
        model = next.model();
      }
    }
  }

  @Test
  void allVersionsAreListedAndTheLatestWithTheirMessages() {
    List<Version> listed = client.versions(client.model("wordy")).list();

    assertThat(listed).hasSize(COMMITS);
    assertThat(listed.getFirst().getCommit().getTitle()).isEqualTo("Step 0");
    assertThat(listed.getFirst().getCommit().getDescription()).isNotEmpty().hasSizeLessThan(100);
    assertThat(listed.subList(20, COMMITS))
        .allMatch(version -> version.getCommit().getDescription().equals(TEXT));
  }

  @Test
  void pagesOfCommitsAreShort() throws Exception {
    List<String> titles = new ArrayList<>();
    String next = "/api/models/wordy/commits/main";
    while (!next.isEmpty()) {
      HubClient.Answer page = hub.get(next);
      assertThat(page.bytes().length).isLessThan(1 << 20);
      page.json().forEach(commit -> titles.add(commit.get("title").asText()));
      next = page.response().headers().firstValue("Link").orElse("").replaceAll("^<|>.*", "");
    }
    assertThat(titles).hasSize(COMMITS).doesNotHaveDuplicates().endsWith("Step 0");
  }

  @Test
  void consoleGetsNoMessages() throws Exception {
    JsonNode versions = hub.get("/console/model?model=wordy").json().get("versions");
    assertThat(versions.size()).isEqualTo(COMMITS);
    assertThat(versions.toString().length()).isLessThan(1 << 20);
  }
}
