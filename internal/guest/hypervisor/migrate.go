package hypervisor

// A migration has five steps: begin at the source, prepare at the destination, perform at the source, finish at the destination,
// and confirm at the source. This process takes them itself, so the hosts need no access to each other, and the destination
// gets no definition from the source. If this process dies, libvirt ends a destination that has not finished, and keeps a
// source paused that has sent all its memory.

import (
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"time"

	"github.com/digitalocean/go-libvirt"

	"tidemark/internal/base/wait"
)

const (
	arrivalFlags = uint32(libvirt.MigrateLive)
	// A guest that changes its memory faster than the link carries it is slowed down.
	departureFlags = arrivalFlags | uint32(libvirt.MigrateAutoConverge|libvirt.MigrateAbortOnError)
	// protectedFlags keep other clients from changing the guest between the steps.
	protectedFlags = departureFlags | uint32(libvirt.MigrateChangeProtection)

	progressInterval = 250 * time.Millisecond
	// performTimeout is no limit in practice: [Migration.StallTimeout] ends a migration that makes no progress.
	performTimeout = 30 * 24 * time.Hour
)

// ErrUndecided means that the destination of a migration may run the guest, so that the source stays paused.
var ErrUndecided = errors.New("it is not known whether the guest has arrived")

// Migration describes the live migration of a domain.
type Migration struct {
	To *Conn
	// XML is the running domain at the destination, where qemu listens at the unix socket Socket.
	XML, Socket string
	// StallTimeout is how long the memory that is left to send may fail to reach a new low.
	StallTimeout time.Duration
	// Progress is told the bytes of memory that the destination has, and those of all.
	Progress func(done, total uint64)
	// Sent is called before the destination is told to run the guest. An error cancels the migration.
	Sent func(context.Context) error
}

func stringParam(name, value string) libvirt.TypedParam {
	return libvirt.TypedParam{Field: name, Value: *libvirt.NewTypedParamValueString(value)}
}

// CheckMigration fails if libvirt would not migrate the domain, or if the guest could tell it from the one in xml.
func (d *Domain) CheckMigration(ctx context.Context, xml string) error {
	_, err := d.beginMigration(ctx, xml, departureFlags)
	return err
}

func (d *Domain) beginMigration(ctx context.Context, xml string, flags uint32) (cookie []byte, _ error) {
	return call(ctx, d.conn, func() ([]byte, error) {
		cookie, _, err := d.conn.rpc.DomainMigrateBegin3Params(d.ref, []libvirt.TypedParam{stringParam(libvirt.MigrateParamDestXML, xml)}, flags)
		return cookie, err
	})
}

// Migrate moves a running domain to another host. After an error, it runs on at its source, unless the error is [ErrUndecided]
// or the source cannot be reached. The end of ctx cancels the migration only until the memory has arrived.
func (d *Domain) Migrate(ctx context.Context, m Migration) error {
	steady, closeTunnel := context.WithCancel(context.WithoutCancel(ctx))
	defer closeTunnel()
	entrance, err := tunnel(steady, d.conn, m.To, m.Socket)
	if err != nil {
		return err
	}
	begun, err := d.beginMigration(steady, m.XML, protectedFlags)
	if err != nil {
		return err
	}
	prepared, err := call(steady, m.To, func() ([]byte, error) {
		params := []libvirt.TypedParam{stringParam(libvirt.MigrateParamDestXML, m.XML), stringParam(libvirt.MigrateParamURI, "unix://"+m.Socket)}
		cookie, _, err := m.To.rpc.DomainMigratePrepare3Params(params, begun, arrivalFlags)
		return cookie, err
	})
	if err != nil {
		return errors.Join(err, d.confirmMigration(steady, nil, true))
	}

	performed, err := d.performMigration(ctx, m, entrance, prepared)
	if err != nil { // libvirt resumes the source by itself
		_, _ = d.finishMigration(steady, m.To, nil, true) // it reports the failure once more, and ends the destination
		return err
	}

	if err := m.Sent(steady); err != nil {
		_, _ = d.finishMigration(steady, m.To, nil, true) // a destination that has not been told never runs the guest
		return errors.Join(err, d.confirmMigration(steady, nil, true))
	}
	finished, err := d.finishMigration(steady, m.To, performed, false)
	if err == nil {
		return d.confirmMigration(steady, finished, false)
	}
	if errors.Is(err, ErrUnreachable) || !m.To.lacksRunning(steady, d.UUID()) {
		return fmt.Errorf("%w: %w", ErrUndecided, err)
	}
	return errors.Join(err, d.confirmMigration(steady, nil, true))
}

// lacksRunning reports whether the host is known to have no qemu for a domain.
func (c *Conn) lacksRunning(ctx context.Context, uuid string) bool {
	d, err := c.DomainByUUID(ctx, uuid)
	if err != nil {
		return errors.Is(err, ErrNotFound)
	}
	return d.Run() < 0
}

// performMigration sends the guest's memory to the socket entrance at its host. It aborts that if ctx ends, or for lack of progress.
func (d *Domain) performMigration(ctx context.Context, m Migration, entrance string, cookie []byte) ([]byte, error) {
	steady := context.WithoutCancel(ctx)
	performed := begin(func() ([]byte, error) {
		return callWithin(steady, d.conn, performTimeout, func() ([]byte, error) {
			params := []libvirt.TypedParam{stringParam(libvirt.MigrateParamURI, "unix://"+entrance)}
			return d.conn.rpc.DomainMigratePerform3Params(d.ref, nil, params, cookie, libvirt.DomainMigrateFlags(protectedFlags))
		})
	})

	var gaveUp error
	least, leastAt := uint64(math.MaxUint64), time.Now()
	for {
		select {
		case r := <-performed:
			if r.err != nil && gaveUp != nil {
				return nil, gaveUp
			}
			return r.value, r.err
		case <-time.After(progressInterval):
		}

		if left, total, err := d.memoryLeft(steady); err == nil && total > 0 {
			m.Progress(total-min(left, total), total)
			if left < least {
				least, leastAt = left, time.Now()
			}
		}
		gaveUp = context.Cause(ctx)
		if gaveUp == nil && time.Since(leastAt) > m.StallTimeout {
			gaveUp = fmt.Errorf("the migration has made no progress for %s: the guest changes its memory faster than the link carries it", m.StallTimeout)
		}
		if gaveUp != nil {
			_ = d.abortJob(steady) // the migration may have just ended
		}
	}
}

// memoryLeft returns the bytes that the domain's job has yet to send, and those of all its memory.
func (d *Domain) memoryLeft(ctx context.Context) (left, total uint64, _ error) {
	bytes, err := call(ctx, d.conn, func() (bytes [2]uint64, err error) {
		_, _, _, bytes[1], _, bytes[0], _, _, _, _, _, _, err = d.conn.rpc.DomainGetJobInfo(d.ref) //nolint:dogsled // libvirt's API
		return bytes, err
	})
	return bytes[0], bytes[1], err
}

func (d *Domain) abortJob(ctx context.Context) error {
	return d.conn.do(ctx, func() error { return d.conn.rpc.DomainAbortJob(d.ref) })
}

// finishMigration lets the guest run at the host to, or ends its qemu there if the migration is cancelled.
func (d *Domain) finishMigration(ctx context.Context, to *Conn, cookie []byte, cancelled bool) ([]byte, error) {
	return call(ctx, to, func() ([]byte, error) {
		params := []libvirt.TypedParam{stringParam(libvirt.MigrateParamDestName, d.Name())}
		_, cookie, err := to.rpc.DomainMigrateFinish3Params(params, cookie, arrivalFlags, flagOf(cancelled))
		return cookie, err
	})
}

// confirmMigration ends the guest's qemu at the source, or resumes it if the migration is cancelled.
func (d *Domain) confirmMigration(ctx context.Context, cookie []byte, cancelled bool) error {
	return d.conn.do(ctx, func() error {
		return d.conn.rpc.DomainMigrateConfirm3Params(d.ref, nil, cookie, protectedFlags, flagOf(cancelled))
	})
}

// flagOf returns a boolean as libvirt takes it.
func flagOf(on bool) int32 {
	if on {
		return 1
	}
	return 0
}

// PausedForMigration reports whether the domain is paused as the source or the destination of a migration.
func (d *Domain) PausedForMigration(ctx context.Context) (bool, error) {
	return call(ctx, d.conn, func() (bool, error) {
		state, reason, err := d.conn.rpc.DomainGetState(d.ref, 0)
		return libvirt.DomainState(state) == libvirt.DomainPaused && libvirt.DomainPausedReason(reason) == libvirt.DomainPausedMigration, err
	})
}

// AbortMigration ends a migration from this host that no command drives any more, as after a cut of the link, and waits for that.
func (d *Domain) AbortMigration(ctx context.Context) error {
	leaves := func(ref libvirt.Domain) (int32, error) {
		_, stats, err := d.conn.rpc.DomainGetJobStats(ref, 0)
		return flagOf(slices.ContainsFunc(stats, func(p libvirt.TypedParam) bool {
			return p.Field == "operation" && p.Value.I == int32(libvirt.DomainJobOperationStrMigrationOut)
		})), err
	}
	for deadline := time.Now().Add(d.conn.timeouts.Answer); ; wait.Sleep(ctx, progressInterval) {
		if leaving, err := d.is(ctx, leaves); err != nil || !leaving {
			return err
		}
		if err := d.abortJob(ctx); time.Now().After(deadline) {
			return errors.Join(errors.New("libvirt does not end an earlier migration"), err)
		}
	}
}
