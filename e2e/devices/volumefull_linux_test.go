//go:build medium || long

package devices_test

import (
	"testing"
	"time"

	"tidemark/e2e/harness"
	"tidemark/internal/base/fault"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/harness/sitetest/tier"
	"tidemark/internal/volume"
	"tidemark/services/journal"
)

func TestAFailedMountNamesTheFullDisk(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	sitetest.SetTimeouts(t, func(to *journal.Timeouts) { to.Full = time.Second })
	s := harness.NewSite(t, "east", "--auth")
	s.OnDisk("400")
	v := startVolumesAt(t, s)
	h, id := startVolumeHost(v, "a"), v.create("db", "size=16M")
	target, err := h.mount(id, volume.MountOptions{})
	v.is("", err)
	h.unmount(id, target)
	leaveFree(s, 36<<20) // too little for writes
	harness.Await(t, harness.WaitTimeout, "the disk is full", func() error { return harness.Unless(v.status("v/volumes/db").FullDisk != "", "not yet") })
	_, err = h.mount(id, volume.MountOptions{})
	v.is(fault.NoSpace, err)
	t.Log(err)
}
