package guest

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"path"
	"strings"
	"time"

	"tidemark/internal/base/fault"
	"tidemark/internal/base/vfs"
	"tidemark/internal/base/wait"
	"tidemark/internal/guest/definition"
	"tidemark/internal/guest/record"
)

// A file that a guest keeps changing is read in rounds, with a pause between them, because firmware that boots can write
// for seconds.
const (
	steadyRounds        = 20
	steadyReadsPerRound = 2
	steadyPause         = 250 * time.Millisecond
)

// swtpm's permanent state is in one of these files, below the folder and the domain's UUID.
const (
	tpmFolder = "/var/lib/libvirt/swtpm"
	tpm1File  = "tpm1.2/tpm-00.permall"
	tpm2File  = "tpm2/tpm2-00.permall"
)

func nvramStem(domain string) string { return definition.VariablesStem(domain) }

// checkLeftovers fails if the host already has files of UEFI variables or TPM state for the name or UUID that the guest
// is to get. The parameter as has that name and UUID. Such files were left by a domain that libvirt no longer has. The
// guest would read them, or libvirt's hook would overwrite them.
//
// The parameter earlier is the host's previous definition of the same guest. Its files are allowed.
func checkLeftovers(ctx context.Context, at files, stored *definition.Definition, as Started, earlier domain) error {
	var stems []string // how the paths of the guest's firmware files begin
	if stem := nvramStem(as.Name); stored.UEFI && !strings.HasPrefix(earlier.nvramFile(), stem) {
		stems = append(stems, stem)
	}
	if stored.TPM && earlier.tpmFile() == "" {
		stems = append(stems, path.Join(tpmFolder, as.UUID, tpm1File), path.Join(tpmFolder, as.UUID, tpm2File))
	}
	for _, stem := range stems {
		names, err := at.List(ctx, path.Dir(stem))
		if vfs.IgnoreMissing(err) != nil {
			return err
		}
		for _, name := range names {
			if file := path.Join(path.Dir(stem), name); strings.HasPrefix(file, stem) {
				return fault.New(fault.Exists, "an earlier domain has left %s at the host %s, and the guest would take that file over: move it to another folder", file, as.Host)
			}
		}
	}
	return nil
}

// newestFirmware returns the UEFI variables and TPM state that the guest's record should have. It reads the host's
// files if they are current, and otherwise returns the record's state. The files are current if they descend from the
// record's state, or if the guest has run on them under the present permit. The caller sets ran if the guest runs at
// this host, or has just stopped here.
func newestFirmware(ctx context.Context, p *permits, d domain, r record.Record, ran bool) (f record.Firmware, err error) {
	current := p.basedOn(r) || (ran && p.used(r.Permit))
	if !current {
		return r.Firmware, nil
	}
	if f.NVRAM, err = readSteady(ctx, p.files, d.nvramFile(), r.Firmware.NVRAM); err != nil {
		return f, err
	}
	f.TPM, err = readSteady(ctx, p.files, d.tpmFile(), r.Firmware.TPM)
	return f, err
}

// readSteady returns the content of a firmware file. The parameter stored is the content that the guest's record has.
// readSteady returns that content if the file is missing or empty.
//
// qemu changes the file in place, so one read may be torn. The file is therefore read until two reads agree, or the
// first read equals the record's content.
func readSteady(ctx context.Context, from files, file string, stored []byte) ([]byte, error) {
	if file == "" {
		return stored, nil
	}
	previous := stored
	for reads := range steadyRounds * steadyReadsPerRound {
		beginsLaterRound := reads > 0 && reads%steadyReadsPerRound == 0
		if beginsLaterRound && !wait.Sleep(ctx, steadyPause) {
			return nil, context.Cause(ctx)
		}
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
