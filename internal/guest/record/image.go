package record

import (
	"bytes"
	"compress/gzip"
	"context"
	"crypto/sha256"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"time"

	"tidemark/internal/base/fault"
	"tidemark/internal/proto/api"
)

const (
	// ImageName is the name of the record's image in a guest's directory.
	ImageName = api.GuestImage
	// ImageBytes is its size. It is sparse.
	ImageBytes = 8 << 20

	magic        = "TMKGUEST"
	version      = 1
	blockBytes   = 4096
	lockOffset   = blockBytes
	slotsOffset  = 2 * blockBytes
	slotBytes    = (ImageBytes - slotsOffset) / 2
	jsonBytesMax = 4 << 20
)

// Reader reads a record's image.
type Reader interface {
	ReadAt(ctx context.Context, p []byte, off uint64) error
}

// Device also writes it. A write of one block is atomic, and with fua it is durable when it returns.
type Device interface {
	Reader
	WriteAt(ctx context.Context, p []byte, off uint64, fua bool) error
}

// header is the start of the image. It is zero until the first record is stored.
type header struct {
	Magic    [len(magic)]byte
	Version  uint32
	Length   uint32
	Sequence uint64
	Checksum [sha256.Size]byte
}

// slot returns the offset of the header's record. Successive records take turns in two slots.
func (h header) slot() uint64 { return slotsOffset + (h.Sequence%2)*slotBytes }

// readHeader returns the image's header, which is zero if no record is stored yet.
func readHeader(ctx context.Context, from Reader) (h header, err error) {
	block := make([]byte, binary.Size(h))
	if err := from.ReadAt(ctx, block, 0); err != nil {
		return h, err
	}
	if _, err := binary.Decode(block, binary.BigEndian, &h); err != nil || h == (header{}) {
		return h, err
	}
	switch {
	case string(h.Magic[:]) != magic || h.Length > slotBytes:
		return h, damaged(errors.New("its header is not valid"))
	case h.Version != version:
		return h, fault.New(fault.Busy, "the guest's record has format %d, which needs a later release of Tidemark", h.Version)
	}
	return h, nil
}

func damaged(cause error) error {
	return fault.New(fault.Corrupt, "the guest's record in the image %s is damaged: %w", ImageName, cause)
}

// Read returns the guest's record from its image, or [fault.NotFound] if none is stored yet. The image has two slots,
// which successive records use in turn. If the latest record is damaged, Read never falls back on the previous record,
// because that record may permit another host to run the guest.
func Read(ctx context.Context, from Reader) (Record, error) {
	// A writer may reuse the slot during the read, and has then changed the header. So a wrong checksum means damage only if
	// the header has stayed the same.
	var previous header
	for {
		h, err := readHeader(ctx, from)
		switch {
		case err != nil:
			return Record{}, err
		case h == header{}:
			return Record{}, fault.New(fault.NotFound, "no definition is stored")
		case h == previous || h.Length == 0:
			return Record{}, damaged(errors.New("its checksum is wrong"))
		}
		body := make([]byte, h.Length)
		if err := from.ReadAt(ctx, body, h.slot()); err != nil {
			return Record{}, err
		}
		if sha256.Sum256(body) == h.Checksum {
			return decode(body)
		}
		previous = h
	}
}

// Lock takes the image's right to write, which an NBD client gets with its first write and keeps until it disconnects.
// So no other host can write between a later [Read] and [Write].
func Lock(ctx context.Context, d Device) error {
	return d.WriteAt(ctx, make([]byte, blockBytes), lockOffset, true)
}

// Write replaces the record, and sets its time. The caller has the right to write.
func Write(ctx context.Context, d Device, r Record) error {
	r.Stored = time.Now().UTC()
	if err := r.validate(); err != nil {
		return fault.New(fault.Usage, "the guest cannot be stored: %w", err)
	}
	body, err := encode(r)
	if err != nil {
		return err
	}
	return commit(ctx, d, body)
}

// commit stores an encoded record. The image has two slots for records, and a header that points to the current one.
// commit first fills the other slot, and then writes the header, so an interrupted write leaves the previous record
// valid.
func commit(ctx context.Context, d Device, body []byte) error {
	if len(body) > slotBytes {
		return fault.New(fault.Usage, "the guest's definition, NVRAM and TPM state compress to %d bytes, and at most %d fit", len(body), slotBytes)
	}
	old, err := readHeader(ctx, d)
	if err != nil {
		return err
	}
	h := header{
		Magic:    [len(magic)]byte([]byte(magic)),
		Version:  version,
		Length:   uint32(len(body)),
		Sequence: old.Sequence + 1,
		Checksum: sha256.Sum256(body),
	}
	block := make([]byte, blockBytes)
	if _, err := binary.Encode(block, binary.BigEndian, h); err != nil {
		return err
	}
	// Both writes set FUA, so the slot is durable before the header points to it.
	if err := d.WriteAt(ctx, body, h.slot(), true); err != nil {
		return err
	}
	return d.WriteAt(ctx, block, 0, true)
}

// encode returns a gzip stream of the record's JSON, NVRAM and TPM state, each after its length.
func encode(r Record) ([]byte, error) {
	text, err := json.Marshal(r)
	if err != nil {
		return nil, err
	}
	if len(text) > jsonBytesMax {
		return nil, fault.New(fault.Usage, "the guest's definition takes more than %d bytes as JSON", jsonBytesMax)
	}
	var body bytes.Buffer
	w := gzip.NewWriter(&body)
	for _, part := range [][]byte{text, r.Firmware.NVRAM, r.Firmware.TPM} {
		length := binary.BigEndian.AppendUint32(nil, uint32(len(part)))
		if _, err := w.Write(append(length, part...)); err != nil {
			return nil, err
		}
	}
	err = w.Close()
	return body.Bytes(), err
}

// decode reverses [encode], and validates the record.
func decode(body []byte) (Record, error) {
	from, err := gzip.NewReader(bytes.NewReader(body))
	if err != nil {
		return Record{}, damaged(err)
	}
	var parts [3][]byte
	for i, most := range [...]uint32{jsonBytesMax, FirmwareBytesMax, FirmwareBytesMax} {
		if parts[i], err = readPart(from, most); err != nil {
			return Record{}, damaged(err)
		}
	}
	r := Record{Firmware: Firmware{NVRAM: parts[1], TPM: parts[2]}}
	if err := json.Unmarshal(parts[0], &r); err != nil {
		return Record{}, damaged(err)
	}
	if err := r.validate(); err != nil {
		return Record{}, damaged(err)
	}
	return r, nil
}

func readPart(from io.Reader, most uint32) ([]byte, error) {
	var length uint32
	if err := binary.Read(from, binary.BigEndian, &length); err != nil || length == 0 {
		return nil, err
	}
	if length > most {
		return nil, fmt.Errorf("a part has %d bytes, and at most %d are allowed", length, most)
	}
	part := make([]byte, length)
	_, err := io.ReadFull(from, part)
	return part, err
}
