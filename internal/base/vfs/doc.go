// Package vfs abstracts the file system under the store. [FS] is the interface, and [OS] the real implementation.
// [NewBounded] limits the open descriptors. A [Large] is a file of any size, which batches small writes into one system
// call where it can, and can be read past the page cache. [ReadCached] batches reads of several of them. [Probe] tests
// the features of a real file system. A [Tracker] finds open files that were deleted or replaced, and writes them again
// from their descriptors.
//
// Names are paths of the operating system, because a metadata store that needs a real file (bbolt) opens the same names
// directly.
package vfs
