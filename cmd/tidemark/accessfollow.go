package main

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"strconv"
	"strings"
	"syscall"
	"time"

	"tidemark/events"
	"tidemark/internal/auth/grants"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/wait"
	"tidemark/internal/daemon/usersync"
	"tidemark/internal/stream/bus"
)

// pidBytesMax bounds the size of a PID file.
const pidBytesMax = 64

// followedUsers keeps the users in the configuration of an external NATS server up to date.
type followedUsers struct {
	site     string
	file     string
	pidFile  string // empty: the operator reloads the server
	logRead  bool   // the log has been read, so the users include the peer users
	reloaded bool   // the server has reloaded the file's current content
	log      *slog.Logger
}

// run updates the file until ctx ends.
func (u *followedUsers) run(ctx context.Context, c *cli, own []grants.User) error {
	u.log = c.Logger(slog.LevelInfo)
	credentials := bus.Config{Name: "tidemark access", URL: c.natsURL, Creds: c.creds, CA: c.natsCA, Log: u.log, Guest: true}
	b, err := ConnectRetry(ctx, credentials, c.timeout)
	if err != nil {
		return err
	}
	defer b.Close()
	if err := awaitStreams(ctx, b, u.log, events.StreamPools, events.StreamDirectories); err != nil || ctx.Err() != nil {
		return err
	}
	return usersync.Keep(ctx, b, u, u.site, own, u.log)
}

// awaitStreams waits until the streams exist or ctx ends. The site's first process creates them.
func awaitStreams(ctx context.Context, b *bus.Bus, log *slog.Logger, streams ...string) error {
	for _, stream := range streams {
		for ctx.Err() == nil {
			_, err := b.State(ctx, stream)
			if err == nil {
				break
			}
			if !errors.Is(err, bus.ErrNotFound) && fault.CodeOf(err) != fault.Timeout {
				return err
			}
			log.Info("waiting for a process of the site", "stream", stream)
			wait.Sleep(ctx, time.Second) // the loop condition checks ctx
		}
	}
	return nil
}

// SetUsers implements [usersync.Server]. It ignores the first call, which has only the site's own users: the users in
// the file must keep their access until the log has been read.
func (u *followedUsers) SetUsers(users []grants.User) error {
	if !u.logRead {
		u.logRead = true
		return nil
	}
	text := usersFile(u.site, users)
	have, err := os.ReadFile(u.file)
	if err == nil && string(have) == text && u.reloaded {
		return nil
	}
	u.reloaded = false
	if err := Replace(u.file, text); err != nil {
		return fmt.Errorf("write the users: %w", err)
	}
	if err := u.reload(); err != nil {
		return err
	}
	u.reloaded = true
	return nil
}

// reload signals the server to read its configuration again. A stopped server reads it when it starts.
func (u *followedUsers) reload() error {
	if u.pidFile == "" {
		return nil
	}
	f, err := os.Open(u.pidFile)
	if errors.Is(err, fs.ErrNotExist) {
		u.log.Warn("the NATS server does not run", "pid_file", u.pidFile)
		return nil
	} else if err != nil {
		return fmt.Errorf("find the NATS server: %w", err)
	}
	defer func() { _ = f.Close() }() // read-only
	text, err := ReadLimited(f, pidBytesMax)
	if err != nil {
		return fmt.Errorf("find the NATS server: %w", err)
	}
	id, err := strconv.Atoi(strings.TrimSpace(string(text)))
	if err != nil || id <= 0 {
		return fault.New(fault.Usage, "--reload %s holds no process id", u.pidFile)
	}
	if err := syscall.Kill(id, syscall.SIGHUP); err != nil && !errors.Is(err, syscall.ESRCH) {
		return fmt.Errorf("have the NATS server read its users: %w", err)
	}
	return nil
}
