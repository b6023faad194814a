package io.tensorhold.cli;

import static org.assertj.core.api.Assertions.assertThat;

import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;

/** What the second name of {@code diff} stands for. */
@Tag("long")
class DiffNamesTest extends Uploading {
  @Test
  void tagThatHidesAModelIsPointedOut() throws Exception {
    hub.commit(created("team/diffed"), model(1)).json();
    done("fork", "team/diffed@main", "diff-cand");
    done("seal", "diff-cand", "v1");
    done("tag", "diff-cand@v1", "diff-prod");
    String[] diff = {"diff", "diff-cand", "diff-prod", "-s", SharedServer.address()};
    RanCommand plain = RanCommand.of(diff);
    assertThat(plain.err()).doesNotContain("not the model");
    hub.commit("team/diffed", model(2)).json();
    done("fork", "team/diffed@main", "diff-prod");
    RanCommand ambiguous = RanCommand.of(diff);
    assertThat(ambiguous.err()).contains("diff-cand@diff-prod, not the model diff-prod");
    assertThat(ambiguous.out()).isEqualTo(plain.out());
  }
}
