package e2e_test

import (
	"testing"
	"time"

	"tidemark/internal/base/fault"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/volume"
	"tidemark/services/journal"
)

func TestAFailedMountNamesTheFullDisk(t *testing.T) {
	sitetest.Long(t)
	t.Parallel()
	sitetest.SetTimeouts(t, func(to *journal.Timeouts) { to.Full = time.Second })
	s := newSite(t, "east", "--auth")
	s.onDisk("400")
	v := startVolumesAt(t, s)
	h, id := startVolumeHost(v, "a"), v.create("db", "size=16M")
	target, err := h.mount(id, volume.MountOptions{})
	v.is("", err)
	h.unmount(id, target)
	s.leaveFree(36 << 20) // too little for writes
	await(t, waitTimeout, "the disk is full", func() error { return unless(v.status("v/volumes/db").FullDisk != "", "not yet") })
	_, err = h.mount(id, volume.MountOptions{})
	v.is(fault.NoSpace, err)
	t.Log(err)
}
