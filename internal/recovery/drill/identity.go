package drill

import (
	"bytes"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"net"
	"syscall"
	"uuid"

	"tidemark/internal/base/fault"
)

// owner identifies the drills of one plan at one site. It begins the UUID of all that they create at a hypervisor, so a
// later run recognizes those things without a list that a kill could lose, and never takes a namesake for one.
type owner [10]byte

// ownerOf returns the prefix of the UUIDs of everything that the drills of a plan at a site create at a hypervisor.
func ownerOf(siteID, plan string) owner {
	sum := sha256.Sum256(fmt.Appendf(nil, "tidemark drill %q %q", siteID, plan))
	sum[6] = sum[6]&0x0f | 0x80 // version 8, the one for custom UUIDs
	sum[8] = sum[8]&0x3f | 0x80 // the variant of RFC 9562
	return owner(sum[:])
}

func (o owner) newUUID() uuid.UUID {
	id := uuid.New()
	copy(id[:], o[:])
	return id
}

func (o owner) owns(id string) bool {
	parsed, err := uuid.Parse(id)
	return err == nil && bytes.HasPrefix(parsed[:], o[:])
}

// nameOf names a domain or a network after the real one, within the bounds of libvirt's file names.
func nameOf(id uuid.UUID, original string) string {
	return fmt.Sprintf("drill-%.40s-%x", original, id[13:])
}

// lock takes the lock that allows only one drill of a plan at a time on this machine. A drill begins by removing what
// earlier drills have left, so a second drill would remove the guests of the first. The lock is an abstract socket,
// which needs no folder that all users share, and is released when its process ends.
func (o owner) lock() (io.Closer, error) {
	socket, err := net.ListenPacket("unixgram", fmt.Sprintf("@tidemark-drill-%x", o))
	if errors.Is(err, syscall.EADDRINUSE) {
		return nil, fault.New(fault.Busy, "another drill of this plan is running on this machine: wait until it has ended")
	}
	return socket, err
}
