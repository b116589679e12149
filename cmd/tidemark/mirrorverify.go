package main

import (
	"context"
	"fmt"

	"github.com/spf13/cobra"

	"tidemark/internal/base/fault"
	"tidemark/internal/proto/api"
	"tidemark/internal/status/hints"
	"tidemark/internal/status/overview"
)

func newMirrorVerify(c *cli) *cobra.Command {
	var repair bool
	cmd := &cobra.Command{
		Use: "verify POOL/DIR", Short: "Compare a replica with its source while both are in use", Args: takes(1, 1),
		Long: `Compares a replica with its source by digests, while writes and replication
continue. Every object of every image and snapshot is compared at the same
version; names, sizes, snapshots and metadata at one position. Differences are
listed, and the exit code is then 1. --repair overwrites differing blocks from
the source. Images and snapshots that are created or removed meanwhile are left
out.

--timeout limits the time without a progress report, not the total time. A
replica with 'mirror set --delay' takes at least that delay. 'mirror set
--limit' applies to the bytes that are compared.`,
		RunE: c.action(func(ctx context.Context, args []string) error {
			name, err := ParseDirectory(args[0])
			if err != nil {
				return err
			}
			v, err := longWork[api.Verified](ctx, c, name, "verifying "+name.String(), api.MirrorVerify, api.VerifyRequest{Repair: repair})
			if err != nil {
				return err
			}
			if err := c.Show(v, func(t *Table) { verifiedRows(t, v) }); err != nil {
				return err
			}
			return verifiedError(name.String(), v)
		}),
	}
	cmd.Flags().BoolVar(&repair, "repair", false, "overwrite what differs with what the source has")
	return cmd
}

// verifiedError returns an error if a verification has left differences unrepaired.
func verifiedError(directory string, v api.Verified) error {
	left := v.MismatchesTotal - v.Repaired
	if left == 0 {
		return nil
	}
	return fault.New(fault.Corrupt, "directory %s: %d of %d differences to the source are left; `%s` mends what can be mended, `%s` the rest",
		directory, left, v.MismatchesTotal, hints.Command("mirror", "verify", "--repair", directory), hints.Command("mirror", "resync", directory))
}

func verifiedRows(t *Table, v api.Verified) {
	if len(v.Mismatches) > 0 {
		t.Row("IMAGE", "OBJECT", "OFFSET", "LENGTH", "BLOCKS", "REPAIRED", "DETAIL")
	}
	for _, m := range v.Mismatches {
		image := m.Image
		if m.Snapshot != "" {
			image += "@" + m.Snapshot
		}
		t.Row(image, m.Object, m.Offset, m.Length, m.Blocks, m.Repaired, m.Detail)
	}
	if more := v.MismatchesTotal - uint64(len(v.Mismatches)); more > 0 {
		t.Row(fmt.Sprintf("and %d more", more))
	}
	if len(v.Mismatches) > 0 {
		t.Gap()
	}
	t.Row(fmt.Sprintf("compared at %v: %d images, %d snapshots, %d objects, %s in %.1fs; %d differed, %d repaired",
		v.Position, v.Images, v.Snapshots, v.Objects, overview.Size(v.Bytes), v.Seconds, v.MismatchesTotal, v.Repaired))
}
