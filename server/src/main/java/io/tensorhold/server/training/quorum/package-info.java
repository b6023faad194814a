/** The rounds of models with a quorum. */
@NullMarked
package io.tensorhold.server.training.quorum;

import org.jspecify.annotations.NullMarked;
