package cli

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"tidemark/cmd/tidemark/internal/term"
	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/quantity"
	"tidemark/internal/guest/record"
	"tidemark/internal/salvage"
)

func newSalvage(c *cli) *cobra.Command {
	return group("salvage", "Take images out of a stopped node's data folder", newSalvageList(c), newSalvageExport(c))
}

// inFolder sets cmd up as a `salvage` command, which reads the data folder of a stopped node. It adds the flags that
// fill o, and makes cmd open the folder that its first argument names and call f with it.
func (c *cli) inFolder(cmd *cobra.Command, o *salvage.Options, f func(context.Context, *salvage.Folder, []string) error) *cobra.Command {
	cmd.Flags().BoolVar(&o.Replay, "replay", false, "at a replica, also take the writes in its journal, even delayed ones")
	cmd.Flags().BoolVar(&o.AllowOlder, "allow-older", false, "accept a whole image although another node, or a replica's journal, may have later writes")
	cmd.RunE = c.action(func(ctx context.Context, args []string) error {
		ctx, stop := untilHangUp(ctx)
		defer stop()
		folder, err := salvage.Open(args[0])
		if err != nil {
			return err
		}
		defer folder.Close()
		return f(ctx, folder, args)
	})
	return cmd
}

func newSalvageList(c *cli) *cobra.Command {
	var o salvage.Options
	return c.inFolder(&cobra.Command{
		Use: "list FOLDER", Short: "List the images and snapshots in a stopped node's data folder", Args: takes(1, 1),
		Long: `Shows what 'salvage export' would take out of a data folder, and as of when. It needs
no site, and changes nothing. It exits with 1 if it shows a problem. Only an export
reads the data of an image, and checks their checksums.`,
	}, &o, func(ctx context.Context, folder *salvage.Folder, _ []string) error {
		copies, err := folder.List(ctx, o)
		if err != nil {
			return err
		}

		var rows [][]any
		var problems, warnings []string
		add := func(name string, found []string) {
			for _, problem := range found {
				problems = append(problems, name+": "+problem)
			}
		}
		for _, d := range copies {
			add(fmt.Sprintf("copy %s of %s", d.Copy, cmp.Or(d.Directory, "an unknown directory")), d.Problems)
			if d.Warning != "" {
				warnings = append(warnings, d.Directory+": "+d.Warning)
			}
			for _, i := range d.Images {
				rows = append(rows, []any{i.Image, quantity.Size(i.Size), d.Role, i.Position, salvagedAt(i), d.Copy})
				if d.Role == salvage.Side {
					i.Image += " in " + d.Copy
				}
				add(i.Image, i.Problems)
			}
		}

		err = c.Show(copies, func(t *term.Table) {
			t.Row("IMAGE", "SIZE", "ROLE", "POSITION", "AS OF", "COPY")
			for _, row := range rows {
				t.Row(row...)
			}
			for _, message := range append(warnings, problems...) {
				t.Message(message)
			}
		})
		if err == nil && len(problems) > 0 {
			return fault.New(fault.Corrupt, "not everything can be exported exactly: the list says why")
		}
		return err
	})
}

func newSalvageExport(c *cli) *cobra.Command {
	var r salvage.Request
	cmd := &cobra.Command{
		Use:   "export FOLDER POOL/DIR/IMAGE[@SNAPSHOT] FILE",
		Short: "Write an image from a stopped node's data folder to a raw file", Args: takes(3, 3),
		Long: `Writes an image or a snapshot to a sparse raw file outside the data folder, and checks
its checksums. It needs no site, and changes nothing in the folder.

After a kill it replays the last writes from the journal and the front log onto the
file. It stops at an operation on the image, at a gap, or if the journal is missing.
If the file may be wrong or old, the command keeps it, says why, and exits with 1.`,
	}
	cmd.Flags().BoolVar(&r.Replace, "force", false, "overwrite an existing file")
	cmd.Flags().StringVar(&r.Copy, "copy", "", "read the copy of this `name`, as 'salvage list' shows it")
	cmd.Flags().StringVar(&r.Guest, "guest", "", "write this `part` of the guest in POOL/DIR: "+strings.Join(salvage.GuestParts(), ", "))
	return c.inFolder(cmd, &r.Options, func(ctx context.Context, folder *salvage.Folder, args []string) (err error) {
		if r.Image, err = salvagedName(args[1], r.Guest); err != nil {
			return fault.New(fault.Usage, "%w", err)
		}
		progress := c.Progress()
		progress.Begin("exporting")
		r.File = args[2]
		r.Progress = progress.Update
		done, err := folder.Export(ctx, r)
		progress.End()
		if err != nil {
			return err
		}

		if err := c.Show(done, func(t *term.Table) { salvagedRows(t, done) }); err != nil {
			return err
		}
		if len(done.Problems) == 0 {
			return nil
		}
		return fault.New(fault.Corrupt, "%s was written, but may be wrong or old: %s", done.File, strings.Join(done.Problems, "; "))
	})
}

// salvagedName parses the name of the image that `salvage export` is to read. part is the value of --guest. If it is
// not empty, a part of a guest's stored record is wanted. text may then name just the guest's directory, and the result
// names the image in that directory that holds the record.
func salvagedName(text, part string) (events.ImageName, error) {
	if part == "" {
		return events.ParseImage(text)
	}
	if !slices.Contains(salvage.GuestParts(), part) {
		return events.ImageName{}, fmt.Errorf("--guest %q: it is one of %s", part, strings.Join(salvage.GuestParts(), ", "))
	}
	text, snapshot, _ := strings.Cut(text, "@")
	directory, err := events.ParseDirectory(strings.TrimSuffix(text, "/"+record.ImageName))
	return events.ImageName{DirectoryName: directory, Image: record.ImageName, Snapshot: snapshot}, err
}

func salvagedAt(i salvage.Image) string {
	if i.Time == 0 {
		return "unknown"
	}
	return i.Time.Time().Format(time.RFC3339)
}

func salvagedRows(t *term.Table, r salvage.Result) {
	t.Row("IMAGE", "SIZE", "POSITION", "AS OF", "REPLAYED", "FILE")
	t.Row(r.Image.Image, quantity.Size(r.Size), r.Position, salvagedAt(r.Image), r.Replayed, r.File)
	for _, part := range r.Bad {
		t.Line(fmt.Sprintf("bad: %d bytes at %d", part.Length, part.Offset))
	}
	for _, part := range r.Omitted {
		t.Line(fmt.Sprintf("not replayed: %d bytes at %d", part.Length, part.Offset))
	}
	for _, note := range r.Notes {
		t.Message("note: " + note)
	}
}
