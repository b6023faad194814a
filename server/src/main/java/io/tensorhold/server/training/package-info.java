/** The way of a push: who sent it, the barrier of its model, and then a sink. */
@NullMarked
package io.tensorhold.server.training;

import org.jspecify.annotations.NullMarked;
