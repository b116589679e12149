package world

import (
	"errors"
	"os"
	"path/filepath"
	"time"
	"uuid"

	"tidemark/e2e/sim/kernel"
)

// CutPower ends the services of some hosts at one moment, until [World.Start]. Their disks lose some or all of what was
// not synced, and each host gets a new boot ID.
func (w *World) CutPower(hosts []*Host) (err error) {
	for _, h := range hosts {
		if h.serviceArgs != nil {
			w.network.PowerOff(h.address)
		}
		h.hypervisor.powerOff()
		for _, p := range h.commands {
			p.Kill()
		}
		err = errors.Join(err, w.Kill(h), w.Mount(h))
	}
	w.faults.changed = w.Now()
	for _, h := range hosts {
		lost, cutErr := h.Disk.CutPower()
		for _, what := range lost {
			w.Logf("power", "loses %s", what)
		}
		err = errors.Join(err, cutErr, h.newBootID())
	}
	return err
}

func (h *Host) newBootID() error {
	file := filepath.Join(kernel.Root, h.Name+".boot")
	h.machine.Private["/proc/sys/kernel/random/boot_id"] = file
	return os.WriteFile(file, []byte(uuid.New().String()+"\n"), 0o600)
}

// addHardwareClock gives a host a hardware clock that counts as working, because its time is later than any in a scenario.
func (h *Host) addHardwareClock() error {
	file := filepath.Join(kernel.Root, h.Name+".rtc")
	h.machine.Private["/sys/class/rtc/rtc0/since_epoch"] = file
	return os.WriteFile(file, []byte("9000000000\n"), 0o600)
}

// SetSyncs changes how a host's disk syncs. When they have failed and work again, the operator restarts the service, as the
// manual demands.
func (w *World) SetSyncs(h *Host, to kernel.Syncs) error {
	if err := w.end("syncs " + h.Name); err != nil || to == (kernel.Syncs{}) {
		return err
	}
	h.Disk.Syncs, h.steadySince = to, w.Now()
	w.begin("syncs "+h.Name, func() error {
		h.Disk.Syncs, h.steadySince = kernel.Syncs{}, w.Now()
		if !to.Fail || h.service == nil {
			return nil
		}
		return errors.Join(w.Stop(h), w.Start(h))
	})
	return nil
}

// Steady reports whether a host's service has run for a while, and nothing has kept it from syncing.
func (w *World) Steady(h *Host, period time.Duration) bool {
	return h.Up() && !w.cannotWrite(h) && w.Now().Sub(h.steadySince) > period
}
