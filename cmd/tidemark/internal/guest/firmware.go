package guest

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io/fs"

	"tidemark/cmd/tidemark/internal/guest/record"
	"tidemark/internal/base/fault"
)

// steadyAttempts bounds the reads of a file that a guest keeps changing.
const steadyAttempts = 6

// newestFirmware returns the state that the record should have: the host's, unless that is stale. ran is set if the
// guest runs at the host, or has until now.
func newestFirmware(ctx context.Context, p *permits, d domain, r record.Record, ran bool) (f record.Firmware, err error) {
	if current := p.basedOn(r) || ran && p.used(r.Permit); !current {
		return r.Firmware, nil
	}
	if f.NVRAM, err = readSteady(ctx, p.files, d.nvramFile(), r.Firmware.NVRAM); err != nil {
		return f, err
	}
	f.TPM, err = readSteady(ctx, p.files, d.tpmFile(), r.Firmware.TPM)
	return f, err
}

// readSteady returns a content that a file has had twice in a row, because qemu writes in place. A file that is
// missing or empty never replaces what is stored.
func readSteady(ctx context.Context, from files, file string, stored []byte) ([]byte, error) {
	if file == "" {
		return stored, nil
	}
	previous := stored
	for range steadyAttempts {
		data, err := from.Read(ctx, file, record.FirmwareBytesMax+1)
		switch {
		case errors.Is(err, fs.ErrNotExist), err == nil && len(data) == 0:
			return stored, nil
		case err != nil:
			return nil, fmt.Errorf("read %s: %w", file, err)
		case bytes.Equal(data, previous):
			return data, nil
		}
		previous = data
	}
	return nil, fault.New(fault.Busy, "%s keeps changing: try again when the guest has booted", file)
}
