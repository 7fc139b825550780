// The format in which a commit reaches the writer thread. A chunk is a sequence of rows, little endian:
//
//     table (1) · flags (1) · length of the stored key (2) · length of the stored data (4) · stored key · stored data
//
// The stored data begins with room for its checksum. For a long key, the whole key follows (see `long-keys.ts`).
// The thread gets the exports of this file as JSON, so each must be a number.

export const flagsAt = 1;
export const keyLengthAt = 2;
export const dataLengthAt = 4;
export const rowHeaderBytes = 8;
export const checksumBytes = 4;
export const deleteFlag = 1;
export const longFlag = 2;
/** Marks the deletion of a long key that does not exist. Only the writer sets it, in place of all other flags. */
export const skipFlag = 4;
/** Marks a row whose checksum is filled in. */
export const checksumFlag = 8;
