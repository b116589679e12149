package main

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/wait"
	"tidemark/internal/proto/api"
	"tidemark/internal/status/hints"
	"tidemark/internal/status/overview"
)

// cloneDirectory creates a directory from a point in time of another, and waits until it accepts writes.
func cloneDirectory(ctx context.Context, c *cli, from, to string, at api.Moment) error {
	if strings.Contains(from, "@") {
		return fault.New(fault.Usage, "%q names a snapshot, and --at is for a directory: leave out one of the two", from)
	}
	source, err := ParseDirectory(from)
	if err != nil {
		return err
	}
	name, err := ParseDirectory(to)
	if err != nil {
		return err
	}
	s := c.client()
	defer s.Close()
	d, err := createClone(ctx, c, s, source, name, at)
	if err != nil {
		return err
	}
	if d, err = awaitClone(ctx, c, s, d); err != nil {
		return fmt.Errorf("%w; %s is still being built: `%s` gives it up", err, name, hints.Command("dir", "remove", name.String()))
	}
	if d.State != overview.Mapped {
		return abandonClone(ctx, c, s, d)
	}
	c.Infof("%s is %s as of %s", name, source, chosenText(api.Reached{Time: d.ClonedFrom.Time, Position: d.ClonedFrom.Position}, at))
	return c.Show(d, func(t *Table) { directoryRows(t, d) })
}

func createClone(ctx context.Context, c *cli, s *Client, source, name events.DirectoryName, at api.Moment) (api.Directory, error) {
	ctx, cancel := context.WithTimeout(ctx, c.timeout)
	defer cancel()
	d, err := s.Resolve(ctx, source)
	if err != nil {
		return d, err
	}
	found, err := CallHostUnlessStalled[api.Reached](ctx, s, d, api.PastFind, at)
	if err != nil {
		return d, err
	}
	for d.Node == "" && wait.Sleep(ctx, RetryDelay) { // the host answers before policy has recorded it
		if d, err = s.Resolve(ctx, source); err != nil {
			return d, err
		}
	}
	for { // the files of an earlier clone of that name may still be being deleted
		_, free := s.Resolve(ctx, name)
		clone, err := Call[api.Directory](ctx, s, api.DirectoryClone, api.Clone{DirectoryName: name, Source: d.ID, At: found})
		if fault.CodeOf(err) != fault.Busy || fault.CodeOf(free) == fault.NotFound || !wait.Sleep(ctx, RetryDelay) {
			return clone, err
		}
	}
}

// awaitClone waits until a clone is built or an attempt has failed. --timeout bounds the time during which no node
// works on it.
func awaitClone(ctx context.Context, c *cli, s *Client, d api.Directory) (api.Directory, error) {
	bar := c.Progress()
	defer bar.End()
	for ok := time.Now(); d.State != overview.Mapped && d.Error == ""; {
		if bar.Stage() == "" {
			bar.Begin("building " + d.Name)
		}
		if !wait.Sleep(ctx, RetryDelay) {
			return d, errors.New("interrupted")
		}
		reqCtx, cancel := context.WithTimeout(ctx, c.timeout)
		now, err := s.Resolve(reqCtx, events.DirectoryName{Pool: d.Pool, Path: d.Path})
		cancel()
		switch {
		case fault.CodeOf(err) == fault.NotFound, err == nil && now.ID != d.ID:
			return api.Directory{Name: d.Name}, nil
		case err == nil && now.State == overview.Stalled:
			err = fault.New(fault.Timeout, "%s", now.Reason)
		case err == nil:
			d, ok = now, time.Now()
		}
		if err != nil && time.Since(ok) >= c.timeout {
			return d, err
		}
	}
	return d, nil
}

// abandonClone removes a clone that could not be built, and returns the reason. A clone without an ID is already gone.
func abandonClone(ctx context.Context, c *cli, s *Client, d api.Directory) error {
	if d.ID == "" {
		return fmt.Errorf("%s was removed while it was built", d.Name)
	}
	ctx, cancel := context.WithTimeout(ctx, c.timeout)
	defer cancel()
	why := fmt.Errorf("%s cannot be built: %s", d.Name, strings.TrimPrefix(d.Error, "directory "+d.Name+": "))
	removal := api.Removal{DirectoryName: events.DirectoryName{Pool: d.Pool, Path: d.Path}, Force: true}
	if _, err := Call[api.Nothing](ctx, s, api.DirectoryRemove, removal); err != nil {
		return fmt.Errorf("%w; nor is it removed again: %w", why, err)
	}
	return why
}
