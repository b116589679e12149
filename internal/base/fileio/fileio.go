// Package fileio reads bounded input and secret files, and writes lines of JSON.
package fileio

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"

	"tidemark/internal/base/fault"
	"tidemark/internal/base/textfile"
)

// ReadLimited reads all of r, and fails if that is more than limit bytes.
func ReadLimited(r io.Reader, limit int64) ([]byte, error) {
	data, err := io.ReadAll(io.LimitReader(r, limit+1))
	if err != nil {
		return nil, fmt.Errorf("read input: %w", err)
	}
	if int64(len(data)) > limit {
		return nil, fault.New(fault.Usage, "the input is longer than %d bytes", limit)
	}
	return data, nil
}

// secretBytesMax is far above the size of several secrets.
const secretBytesMax = 4 << 10

// ReadSecret reads a text file, and rejects it if all users have access to it. Its errors do not include the path.
func ReadSecret(name string) (string, error) {
	f, err := os.Open(name)
	if err != nil {
		return "", WithoutPath(err)
	}
	defer func() { _ = f.Close() }() // read-only
	info, err := f.Stat()
	if err != nil {
		return "", WithoutPath(err)
	}
	if info.Mode().Perm()&0o007 != 0 {
		return "", errors.New("every user can read it: chmod 600 it")
	}
	return textfile.Read(f, secretBytesMax)
}

// WithoutPath returns the cause of an [fs.PathError], for a message that names the file itself.
func WithoutPath(err error) error {
	if pathErr, ok := errors.AsType[*fs.PathError](err); ok {
		return pathErr.Err
	}
	return err
}

// IsPublic reports whether a stream goes to a file that every user may read.
func IsPublic(stream io.Writer) bool {
	f, ok := stream.(*os.File)
	if !ok {
		return false
	}
	info, err := f.Stat()
	return err == nil && info.Mode().IsRegular() && info.Mode().Perm()&0o004 != 0
}

// WriteJSONLine prints v as one line of JSON.
func WriteJSONLine(w io.Writer, v any) error {
	text, err := json.Marshal(v)
	if err != nil {
		return fmt.Errorf("encode the result: %w", err)
	}
	if _, err := w.Write(append(text, '\n')); err != nil {
		return fmt.Errorf("print the result: %w", err)
	}
	return nil
}
