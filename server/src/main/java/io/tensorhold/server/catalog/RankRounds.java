package io.tensorhold.server.catalog;

/**
 * The rounds of a job, such as epochs, that a rank has ended.
 *
 * @param process of its worker, or of its last one; 0 if that did not say
 * @param session of its worker; 0 if it has none
 */
public record RankRounds(long model, int rank, long process, long session, int rounds) {}
