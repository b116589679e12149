package guest

import (
	"context"
	"fmt"
	"time"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/prose"
	"tidemark/internal/guest/record"
	"tidemark/internal/nbd/nbdclient"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/hints"
)

// startFromBackup starts a guest directly from a backup, without a site. The guest uses the socket of `backup serve` in
// place of a gateway's. That server keeps all writes in its scratch folder, including the guest's record with the new
// permit. So libvirt's hook can check the permit as usual.
func startFromBackup(ctx context.Context, timeout time.Duration, host Host, name events.DirectoryName, o StartOptions) (Started, error) {
	s := &starter{dir: directory{name: name}, host: host, options: o, result: Started{Directory: name.String()}}
	s.dir.Name = name.String()
	if host.Gateway == "" || !host.Conn.Local() {
		return s.result, fault.New(fault.Usage, "with --backup, run this command at the hypervisor, and give the socket of `backup serve` as --gateway")
	}

	opening, cancel := context.WithTimeout(ctx, max(timeout, writeTimeoutMin))
	defer cancel()
	image, err := s.openServed(opening, record.ImageName)
	if err != nil {
		return s.result, err
	}
	defer func() { _ = image.Close(ctx) }() // each write was durable when it returned

	// A real start needs a writable export, and a dry run a read-only one. A draft of the XML accepts either.
	if image.ReadOnly() != o.DryRun && !o.Draft {
		return s.result, fault.New(fault.Usage, "a start needs `backup serve` with --scratch, and a dry run needs it without, because a read would pin the backup")
	}
	if s.stored, err = record.Read(opening, image); err != nil {
		return s.result, fmt.Errorf("read the guest's record from %s, whose log may say more: %w", host.Gateway, err)
	}
	if err := s.findServedDisks(opening); err != nil {
		return s.result, err
	}

	if s.untouchedBackup(s.stored) {
		s.warn("a backup cannot tell whether %s still runs, as at the host %s: make sure that it is off there",
			s.stored.Name, s.stored.Permit.Host)
	}
	if o.DryRun {
		err = s.dryRun(ctx)
		return s.result, err
	}
	if err := s.run(ctx, image); err != nil {
		return s.result, err
	}
	s.warn("%s", onBackup(s.result.Name, s.label()))
	return s.result, nil
}

func (s *starter) openServed(ctx context.Context, image string) (*nbdclient.Conn, error) {
	export := s.label().export(s.dir.name, image)
	conn, err := nbdclient.Dial(ctx, "unix", s.host.Gateway, export)
	if err != nil {
		return nil, fault.New(fault.NotFound, "open %s at %s: %w", export, s.host.Gateway, err)
	}
	return conn, nil
}

// findServedDisks checks that `backup serve` has each disk that the guest's record names, and adds the disks to
// s.dir.images. It opens each disk instead of listing the server's exports, because a list needs the backup repository,
// which may be unreachable.
func (s *starter) findServedDisks(ctx context.Context) error {
	for _, disk := range s.stored.Disks {
		if disk.Image == "" {
			continue
		}
		conn, err := s.openServed(ctx, disk.Image)
		if err != nil {
			return err
		}
		if err := conn.Close(ctx); err != nil {
			return err
		}
		s.dir.images = append(s.dir.images, api.Image{Image: disk.Image})
	}
	return nil
}

// untouchedBackup reports whether this start is from a backup whose record r is still as the site had stored it. The
// permit in such a record is for the site's disks, so it does not count even if this host has it. A start from the
// backup rewrites the record without a directory ID, which tells the two cases apart.
func (s *starter) untouchedBackup(r record.Record) bool {
	return s.options.Backup != "" && r.DirectoryID != ""
}

// checkScratch protects the writes of a guest that runs, or has run, directly from a backup. Those writes are only in
// the scratch folder of `backup serve`. It is called for a start at a host that lacks the permit. Unless the start is
// forced, it fails if the guest would return to a scratch folder that it has left, or would abandon its writes in one.
func (s *starter) checkScratch(r record.Record) error {
	had := s.local.label()
	switch {
	case s.options.Force:
	case s.options.Backup != "" && !s.untouchedBackup(r):
		return fault.New(fault.Busy, "%s has left this scratch folder, which lacks its later writes: start it without --backup, or add --force", r.Name)
	case had == s.label() && (s.permits.holds(r.Permit) || !s.permits.anyUsed()):
		// An earlier start defined the domain in the same way, and was killed before it had stored its permit.
	case had.Backup != "":
		return fault.New(fault.Busy, "this host has %s on a backup at %s, and would now give it other disks: `%s` keeps what it has written there, and --force gives that up",
			s.local.Name, had.Gateway, prose.Words("virsh", "start", s.local.Name))
	}
	return nil
}

func onBackup(domain string, l Label) prose.Text {
	return prose.Sprintf("%s uses a backup, and only the scratch folder has its writes: `%s` moves it into a site", domain, hints.Command("guest", "protect", domain, l.Directory))
}
