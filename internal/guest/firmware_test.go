package guest

import (
	"context"
	"strconv"
	"testing"
	"testing/synctest"
	"time"

	"tidemark/internal/base/fault"
)

// changingFile differs at each read, until some time.
type changingFile struct {
	files
	until time.Time
	reads int
}

func (f *changingFile) Read(context.Context, string, int64) ([]byte, error) {
	if !time.Now().Before(f.until) {
		return []byte("booted"), nil
	}
	f.reads++
	return []byte(strconv.Itoa(f.reads)), nil
}

// At its first boot, UEFI writes its variables without a pause for a while.
func TestFirmwareIsReadOnceItIsSteady(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		read := func(changesFor time.Duration) ([]byte, error) {
			return readSteady(t.Context(), &changingFile{until: time.Now().Add(changesFor)}, "VARS.fd", nil)
		}
		began := time.Now()
		if data, err := read(0); string(data) != "booted" || time.Since(began) > 0 {
			t.Errorf("a steady file: %q after %s: %v", data, time.Since(began), err)
		}
		if data, err := read(2 * time.Second); string(data) != "booted" {
			t.Errorf("a file that changes for 2 s: %q: %v", data, err)
		}
		if _, err := read(time.Hour); fault.CodeOf(err) != fault.Busy {
			t.Errorf("a file that keeps changing: %v", err)
		}
	})
}
