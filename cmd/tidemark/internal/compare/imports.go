package compare

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"time"
)

// importFile returns the path of the raw file that the servers import.
func (p Plan) importFile() string { return filepath.Join(p.Folder, "import.raw") }

// writeRandomFile writes a file of random data, so that an import can neither compress nor skip any of it. It syncs the
// file, because the file's writeback would otherwise count towards the bytes that the first import writes to the disk.
func writeRandomFile(ctx context.Context, path string, size uint64) error {
	f, err := os.Create(path)
	if err != nil {
		return err
	}
	defer context.AfterFunc(ctx, func() { _ = f.Close() })() // closing the file ends the copying
	_, err = io.CopyN(f, rand.NewChaCha8([32]byte{}), int64(size))
	return cmp.Or(ctx.Err(), err, f.Sync(), f.Close())
}

// timeImport runs a server's command that imports the raw file as an image, and returns its rate and processor time. An
// import has no requests, so each load.block bytes of the file count as one request.
func (p Plan) timeImport(ctx context.Context, s Server, load Load) (sample, error) {
	cmd := s.Import(ctx, p.importFile())
	began := time.Now()
	if _, err := Output(cmd); err != nil {
		return sample{}, err
	}
	requests := float64(p.Size) / float64(load.block)
	used := cmd.ProcessState.UserTime() + cmd.ProcessState.SystemTime()
	return sample{requests: requests, perSecond: requests / time.Since(began).Seconds(), processor: used, settledProcessor: used}, nil
}

// Output runs a command and returns its output. An error has the end of the command's messages.
func Output(cmd *exec.Cmd) ([]byte, error) {
	const tailBytes = 600
	var messages bytes.Buffer
	cmd.Stderr = &messages
	cmd.WaitDelay = time.Second
	out, err := cmd.Output()
	if err != nil {
		end := strings.Fields(messages.String()[max(0, messages.Len()-tailBytes):])
		return nil, fmt.Errorf("%s ended with %w: %s", cmd, err, strings.Join(end, " "))
	}
	return out, nil
}
