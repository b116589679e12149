package demo

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"time"
	"uuid"

	"golang.org/x/sync/errgroup"

	"tidemark/cmd/tidemark/internal/compare"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/prose"
	"tidemark/internal/base/wait"
	"tidemark/internal/harness/freeport"
)

const (
	// cephStartTimeout is what Ceph gets for its start, in addition to the timeout of any server.
	cephStartTimeout = 2 * time.Minute
	cephImported     = compare.CephPool + "/imported"
)

// cephCluster is the Ceph of a comparison: a monitor and its OSDs, whose files are all in one folder.
type cephCluster struct {
	*compare.Ceph
	bed    *testbed
	folder string
	pids   []int
	// abort ends the start. Ceph's commands would wait for a dead daemon until the timeout.
	abort context.CancelCauseFunc
}

// startCeph starts a cluster with an empty image, and returns when it keeps three copies of every write.
func (b *testbed) startCeph(ctx context.Context) (compare.Server, error) {
	limit := b.timeout + cephStartTimeout
	ctx, cancel := context.WithTimeoutCause(ctx, limit, fault.New(fault.Timeout, "it is not ready after %s", limit))
	defer cancel()
	c := &cephCluster{Ceph: b.ceph, bed: b, folder: filepath.Join(b.data(), compare.CephName)}
	first := len(b.children)
	ctx, c.abort = context.WithCancelCause(ctx)
	for _, step := range []func(context.Context) error{c.startMonitor, c.startOSDs, c.awaitOSDs, c.createImage} {
		if err := step(ctx); err != nil {
			if ctx.Err() != nil {
				err = prose.Errorf("%w: %s", context.Cause(ctx), err)
			}
			return compare.Server{}, explainByChildren(b.children[first:], err)
		}
	}
	return compare.Server{
		Name: compare.CephName, CephFolder: c.folder, PIDs: c.pids,
		Settle:  func(context.Context) error { return nil }, // an answered write is durable at every OSD
		Explain: b.explainSince(first),
		Import: func(ctx context.Context, file string) *exec.Cmd {
			return c.command(ctx, c.RBD, "import", "--no-progress", file, cephImported)
		},
		RemoveImport: func(ctx context.Context) error { return c.run(ctx, c.RBD, "remove", "--no-progress", cephImported) },
	}, nil
}

func (c *cephCluster) startMonitor(ctx context.Context) error {
	address, err := freeport.Reserve(ctx)
	if err != nil {
		return err
	}
	if err := os.Mkdir(c.folder, 0o700); err != nil {
		return err
	}
	config := compare.CephConfig(uuid.New().String(), address, c.bed.size)
	if err := os.WriteFile(filepath.Join(c.folder, compare.CephConfigFile), []byte(config), 0o600); err != nil {
		return err
	}
	if err := c.run(ctx, c.Monitor, "--id", "a", "--mkfs"); err != nil {
		return err
	}
	return c.startDaemon(ctx, c.Monitor, "a")
}

func (c *cephCluster) startOSDs(ctx context.Context) error {
	err := eachOSD(ctx, func(ctx context.Context, id string) error {
		identity := uuid.New().String()
		if err := os.Mkdir(filepath.Join(c.folder, "osd."+id), 0o700); err != nil {
			return err
		}
		if err := c.run(ctx, c.Admin, "osd", "new", identity, id); err != nil {
			return err
		}
		return c.run(ctx, c.OSD, "--id", id, "--mkfs", "--osd-uuid", identity)
	})
	if err != nil {
		return err
	}
	for id := range compare.CephOSDs {
		if err := c.startDaemon(ctx, c.OSD, strconv.Itoa(id)); err != nil {
			return err
		}
	}
	return nil
}

// eachOSD does some work for all OSDs at once.
func eachOSD(ctx context.Context, work func(ctx context.Context, id string) error) error {
	group, ctx := errgroup.WithContext(ctx)
	for id := range compare.CephOSDs {
		group.Go(func() error { return work(ctx, strconv.Itoa(id)) })
	}
	return group.Wait()
}

// awaitOSDs waits until all of Ceph's storage daemons (OSDs) are up. The pool must be created only after that, or its
// placement groups would begin with too few copies.
func (c *cephCluster) awaitOSDs(ctx context.Context) error {
	return awaitCount(ctx, compare.CephOSDs, "OSDs are up", func() (int, error) {
		answer, err := compare.Output(c.command(ctx, c.Admin, "osd", "stat", "--format", "json"))
		if err != nil {
			return 0, err
		}
		return compare.RunningOSDs(answer)
	})
}

func (c *cephCluster) createImage(ctx context.Context) error {
	if err := c.run(ctx, c.Admin, "osd", "pool", "create", compare.CephPool, strconv.Itoa(compare.CephGroups)); err != nil {
		return err
	}
	if err := c.run(ctx, c.RBD, "create", "--size", fmt.Sprint(c.bed.size, "B"), compare.CephPool+"/"+compare.CephImage); err != nil {
		return err
	}
	return awaitCount(ctx, compare.CephGroups, "placement groups are active and clean", func() (int, error) { return c.cleanGroups(ctx) })
}

// cleanGroups returns how many of Ceph's placement groups are active and clean, which means that they have all their
// copies.
func (c *cephCluster) cleanGroups(ctx context.Context) (total int, _ error) {
	for id := range compare.CephOSDs {
		answer, err := compare.Output(c.command(ctx, c.Admin, "tell", fmt.Sprint("osd.", id), "dump_pgstate_history", "--format", "json"))
		if err != nil {
			return 0, err
		}
		clean, err := compare.CleanGroups(answer)
		if err != nil {
			return 0, err
		}
		total += clean
	}
	return total, nil
}

// awaitCount polls count until it returns want. what describes the counted things, for the error message.
func awaitCount(ctx context.Context, want int, what string, count func() (int, error)) error {
	for {
		got, err := count()
		if err == nil && got == want {
			return nil
		}
		if err != nil || !wait.Sleep(ctx, pollInterval) {
			return fmt.Errorf("wait until %d %s: %w", want, what, cmp.Or(err, ctx.Err()))
		}
	}
}

// startDaemon starts one of Ceph's daemons, which runs until the testbed kills it. If the daemon ends during the
// cluster's start, the start is aborted.
func (c *cephCluster) startDaemon(ctx context.Context, program, id string) error {
	name := filepath.Base(program) + "." + id
	cmd := c.command(context.WithoutCancel(ctx), program, "--id", id, "--foreground")
	daemon, err := startCommand(cmd, filepath.Join(c.folder, name+".log"))
	if err != nil {
		return err
	}
	c.bed.children = append(c.bed.children, daemon)
	c.pids = append(c.pids, daemon.process.Pid)
	go func() {
		<-daemon.ended
		c.abort(errors.New(name + " has ended"))
	}()
	return nil
}

func (c *cephCluster) run(ctx context.Context, program string, args ...string) error {
	_, err := compare.Output(c.command(ctx, program, args...))
	return err
}

// command returns a command that knows only this cluster.
func (c *cephCluster) command(ctx context.Context, program string, args ...string) *exec.Cmd {
	cmd := childCommand(ctx, program, args...)
	cmd.Dir = c.folder
	cmd.Env = compare.IsolateCeph(cmd.Env)
	return cmd
}
