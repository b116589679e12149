package vfs

import "golang.org/x/sys/unix"

const (
	labelAttribute = "user.tidemark.label"
	labelBytesMax  = 256
)

// Label returns the text that [SetLabel] has attached to a file. It is empty if there is none, or it cannot be read.
func Label(name string) string {
	var text [labelBytesMax]byte
	n, err := unix.Getxattr(name, labelAttribute, text[:])
	if err != nil {
		return ""
	}
	return string(text[:n])
}

// SetLabel attaches a text to a file, which keeps it when it is renamed. It does nothing on a file system without
// extended attributes, so nothing may depend on a label.
func SetLabel(name, text string) { _ = unix.Setxattr(name, labelAttribute, []byte(text), 0) }
