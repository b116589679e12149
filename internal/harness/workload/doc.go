// Package workload generates recognisable writes, records when each was submitted and acknowledged, and verifies the
// content of the images afterwards. It does no I/O and reads no clock: the demo and the tests execute the writes.
//
// # What a block holds
//
// Every write is of whole blocks, usually of 4 KiB. Each block identifies its write and its place:
//
//	offset  bytes  field (big endian)
//	     0      8  "TIDEWORK"
//	     8      8  the run's seed: another run's blocks are foreign
//	    16      8  image
//	    24      8  block of the image
//	    32      8  number of the write, from 1, over all images
//	    40      …  noise derived from the fields above
//	  last      8  xxHash64 of everything before
//
// A write may also be one of zeroes (a discard, a zeroing). Its blocks do not identify it.
//
// # When a content is a prefix
//
// Concurrent writes never overlap, so the writes of one block are ordered by their numbers. Two writes are ordered only
// if one was acknowledged before the other was submitted; a log may put all others in any order. A set of writes is a
// prefix of some valid order if, and only if, it is closed: no missing write was acknowledged before a present one was
// submitted. Each write must also be atomic: all of its blocks or none.
//
// So the content of all images together is a prefix exactly if there is a closed set of writes whose last write at each
// block matches the block. The verifier finds the smallest such set. It begins with the writes that are required (none,
// the flushed ones, or all acknowledged ones). It adds a write only if a block cannot be explained otherwise, together
// with all writes that must precede it. Every step is forced, so if the steps reach a block that fits no write, no such
// set exists.
//
// Times are ticks of one counter over all images, taken before a write is sent and after its answer has arrived. Both
// errors (too early, too late) can only hide an order that existed, and never invent one. So every reported fault is
// real.
//
// After a crash, [Workload.Continue] takes the observed content as the new base: from then on an unanswered write is
// either present or absent for good.
package workload
