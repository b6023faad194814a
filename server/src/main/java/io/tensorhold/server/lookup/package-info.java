/**
 * What requests look up in the catalog, decoded once: models with their parameters, and sessions.
 */
@NullMarked
package io.tensorhold.server.lookup;

import org.jspecify.annotations.NullMarked;
