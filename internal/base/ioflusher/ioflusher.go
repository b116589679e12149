// Package ioflusher marks a process as part of the path to a block device. When memory is short, the kernel frees some
// by writing to such devices. An unmarked process that allocates memory then can wait for writes that wait for it.
package ioflusher

// Warning is what to log if [Set] fails, with the error, which names the cause.
const Warning = "PR_SET_IO_FLUSHER is refused, so a mapped device can hang when memory is short"
