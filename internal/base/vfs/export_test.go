package vfs

// For the tests that need package vfstest, which imports this one.
const (
	PageSize      = pageSize
	LargeFilesMax = largeFilesMax
	SpanMin       = spanMin
	SubmitMin     = submitMin
	QueueWrites   = queueWrites
)

var Scattered = scattered

func (f *Large) SetSizeLimit(bytes uint64) { f.sizeLimit = func() uint64 { return bytes } }
