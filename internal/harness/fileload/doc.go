// Package fileload is a checksummed workload for a mounted file system, on Linux.
package fileload
