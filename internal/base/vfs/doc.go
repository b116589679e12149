// Package vfs is the seam between the store and the disk: [FS] is what the store asks
// of a filesystem, [OS] answers it, [NewFaulty] fails on demand, [NewLimited] has small files,
// and [NewCrash] knows what a power cut would leave. [NewBounded] keeps few files open, and a
// [Large] is a file of any size, which takes many small writes by one system call where it can.
// [Probe] finds out what a real file system can do.
//
// Names are paths of the operating system: a metadata store that insists on a real
// file (bbolt) opens the same names beside the seam.
package vfs
