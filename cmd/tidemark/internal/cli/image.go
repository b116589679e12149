package cli

import (
	"cmp"
	"context"
	"encoding/hex"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"unicode"
	"unicode/utf8"

	"github.com/spf13/cobra"

	"tidemark/cmd/tidemark/internal/flagvalue"
	"tidemark/cmd/tidemark/internal/term"
	"tidemark/events"
	"tidemark/internal/admin"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/prose"
	"tidemark/internal/base/quantity"
	"tidemark/internal/proto/api"
	"tidemark/internal/status/overview"
)

func newImage(c *cli) *cobra.Command {
	return group("image", "Manage disk images",
		newImageCreate(c), listingConflicts(c, newImageList(c)), newImageInfo(c), newImageResize(c),
		removingConflicts(c, newImageRemove(c)), newImageRename(c), newImageLink(c), newImageMeta(c), newImageFeature(c),
		newImageFill(c), newImageCompareAndWrite(c), newImageRepair(c), newImageImport(c), newImageExport(c))
}

func newImageCreate(c *cli) *cobra.Command {
	var bytes, objectBytes flagvalue.Size
	cmd := &cobra.Command{
		Use: "create POOL/DIR/IMAGE --size SIZE", Short: "Create an image, and its directory if it is missing", Args: takes(1, 1),
		RunE: c.request(named(admin.ParseImage, func(ctx context.Context, s *admin.Client, name events.ImageName, _ []string) error {
			if bytes == 0 {
				return fault.New(fault.Usage, "say how large the image is: --size SIZE")
			}
			image, err := s.CreateImage(ctx, name, uint64(bytes), uint64(objectBytes))
			if err != nil {
				return err
			}
			if image.SingleMaster {
				c.Warn(overview.SingleMasterText([]string{name.DirectoryName.String()}, 1))
			}
			return c.Show(image, func(t *term.Table) { imageRows(t, image.Image) })
		})),
	}
	cmd.Flags().Var(&bytes, "size", "size of the image")
	cmd.Flags().Var(&objectBytes, "object-size", "size of its objects, a power of two (default 4MiB)")
	return cmd
}

func newImageList(c *cli) *cobra.Command {
	return &cobra.Command{
		Use: "list [POOL[/DIR]]", Short: "List images", Args: takes(0, 1),
		RunE: c.request(func(ctx context.Context, s *admin.Client, args []string) error {
			dirs, err := s.Directories(ctx, args)
			if err != nil {
				return err
			}
			answers := admin.CallHosts(ctx, s, dirs, api.ImageList)
			var images []api.Image
			var unanswered error
			for _, a := range answers {
				images = append(images, a.Reply...)
				unanswered = errors.Join(unanswered, a.Err)
			}
			slices.SortFunc(images, func(a, b api.Image) int { return cmp.Compare(a.Name, b.Name) })
			if err := c.Show(term.List(images), func(t *term.Table) { imageRows(t, images...) }); err != nil {
				return err
			}
			return unanswered // the directories that did not answer
		}),
	}
}

func newImageInfo(c *cli) *cobra.Command {
	return &cobra.Command{
		Use: "info POOL/DIR/IMAGE", Short: "Show an image", Args: takes(1, 1),
		RunE: c.request(named(admin.ParseImage, func(ctx context.Context, s *admin.Client, name events.ImageName, _ []string) error {
			image, err := api.ImageInfo.Call(ctx, s.HostOf(name.DirectoryName), api.ImageRequest{Image: name.Image})
			if err != nil {
				return err
			}
			return c.Show(image, func(t *term.Table) {
				t.Row("image:", image.Name)
				t.Row("id:", image.ID)
				t.Row("uuid:", image.UUID)
				t.Row("size:", quantity.Size(image.Size))
				t.Row("object size:", quantity.Size(image.ObjectSize))
				t.Row("objects with data:", image.Objects)
				t.Row("used here:", quantity.Size(image.UsedBytes))
				t.Row("access:", accessTo(image))
				t.Row("names:", strings.Join(image.Names, ", "))
				t.Row("features:", strings.Join(image.Features, ", "))
				t.Row("parent:", image.Parent)
				if image.ConflictOf != "" {
					t.Row("conflict of:", image.ConflictOf)
				}
				if a := image.Quarantine; a != nil {
					t.Row("quarantined:", "it lacks everything from "+a.From.String()+" on: "+a.Cause)
				}
				t.Row("snapshots:", image.Snapshots)
				t.Row("snapshot limit:", snapshotLimitText(image.SnapshotLimit))
				t.Row("version:", image.Version)
			})
		})),
	}
}

func newImageResize(c *cli) *cobra.Command {
	var bytes flagvalue.Size
	var shrink bool
	cmd := &cobra.Command{
		Use: "resize POOL/DIR/IMAGE --size SIZE", Short: "Change an image's size", Args: takes(1, 1),
		RunE: c.request(named(admin.ParseImage, func(ctx context.Context, s *admin.Client, name events.ImageName, _ []string) error {
			if bytes == 0 {
				return fault.New(fault.Usage, "say how large the image is to be: --size SIZE")
			}
			image, err := api.ImageResize.Call(ctx, s.HostOf(name.DirectoryName),
				api.ImageResizeRequest{Image: name.Image, Size: uint64(bytes), AllowShrink: shrink})
			if err != nil {
				return err
			}
			return c.Show(image, func(t *term.Table) { imageRows(t, image) })
		})),
	}
	cmd.Flags().Var(&bytes, "size", "new size of the image")
	cmd.Flags().BoolVar(&shrink, "allow-shrink", false, "allow a smaller size, which discards the data beyond it")
	return cmd
}

func newImageRemove(c *cli) *cobra.Command {
	var withSnapshots bool
	cmd := &cobra.Command{
		Use: "remove POOL/DIR/IMAGE", Short: "Remove an image and its data, or one of several names", Args: takes(1, 1),
		Long: `Removes a name of an image. With its last name the image and its data are gone: that is
refused while it has snapshots, or a client has it open. The snapshots that 'backup create'
has taken for itself go with it.

With --with-snapshots all its snapshots go too, and no schedule can take another in
between. If one of them is protected or open, nothing is removed.`,
		RunE: c.request(named(admin.ParseImage, func(ctx context.Context, s *admin.Client, name events.ImageName, _ []string) error {
			// The plain removal comes first, because it also works for conflict images.
			err := s.RemoveImage(ctx, name)
			if fault.CodeOf(err) == fault.Busy && withSnapshots {
				err = api.ImagePurge.Do(ctx, s.HostOf(name.DirectoryName), api.ImageRequest{Image: name.Image})
			} else if fault.ReasonOf(err) == fault.HasSnapshots {
				err = fmt.Errorf("%w: --with-snapshots removes its snapshots too", err)
			}
			if err != nil {
				return err
			}
			return c.ShowRemoved(name.String())
		})),
	}
	cmd.Flags().BoolVar(&withSnapshots, "with-snapshots", false, "also remove the image's snapshots, unless one is protected")
	return cmd
}

func imageRows(t *term.Table, images ...api.Image) {
	t.Row("IMAGE", "SIZE", "OBJECT SIZE", "USED", "ACCESS")
	for _, i := range images {
		t.Row(i.Name, quantity.Size(i.Size), quantity.Size(i.ObjectSize), quantity.Size(i.UsedBytes), accessTo(i))
	}
}

func accessTo(i api.Image) string {
	if i.Quarantine != nil {
		return "quarantined"
	}
	access := "read-write"
	if i.ReadOnly {
		access = "read-only"
	}
	if admin.IsLocal(i) {
		access += ", local"
	}
	return access
}

func newImageRename(c *cli) *cobra.Command {
	return newImageNaming(c, "rename", "Rename an image", api.ImageRename)
}

func newImageLink(c *cli) *cobra.Command {
	return newImageNaming(c, "link", "Add another name to an image", api.ImageLink)
}

// newImageNaming returns a command that takes an image and a new name in its directory.
func newImageNaming(c *cli, verb, short string, request api.HostRequest[api.ImageNameRequest, api.Image]) *cobra.Command {
	return &cobra.Command{
		Use: verb + " POOL/DIR/IMAGE NEWNAME", Short: short, Args: takes(2, 2),
		Long: short + `. NEWNAME is a name alone, or POOL/DIR/NEWNAME. An image
stays in its directory, because its data is in the directory's journal.`,
		RunE: c.request(named(admin.ParseImage, func(ctx context.Context, s *admin.Client, name events.ImageName, args []string) error {
			renamed, err := admin.ParseSibling(name.DirectoryName, args[1])
			if err != nil {
				return err
			}
			image, err := request.Call(ctx, s.HostOf(name.DirectoryName), api.ImageNameRequest{Image: name.Image, NewName: renamed})
			if err != nil {
				return err
			}
			return c.Show(image, func(t *term.Table) { imageRows(t, image) })
		})),
	}
}

// metadata is one key of an image as it is shown.
type metadata struct {
	Key   string `json:"key"`
	Value string `json:"value"`
}

func newImageMeta(c *cli) *cobra.Command {
	return group("meta", "Manage an image's metadata",
		&cobra.Command{
			Use: "set POOL/DIR/IMAGE KEY VALUE", Short: "Set the value of a key", Args: takes(3, 3),
			RunE: c.requestKey(func(ctx context.Context, s *admin.Client, name events.ImageName, args []string) error {
				key, value := args[0], args[1]
				if len(value) > events.MetadataValueMax || !utf8.ValidString(value) {
					return fault.New(fault.Usage, "value of %q: it has at most %d bytes of UTF-8", key, events.MetadataValueMax)
				}
				request := api.MetadataRequest{Image: name.Image, Key: key, Value: value}
				if err := api.MetadataSet.Do(ctx, s.HostOf(name.DirectoryName), request); err != nil {
					return err
				}
				return c.showMetadata(key, value)
			}),
		},
		&cobra.Command{
			Use: "get POOL/DIR/IMAGE KEY", Short: "Print the value of a key", Args: takes(2, 2),
			RunE: c.requestKey(func(ctx context.Context, s *admin.Client, name events.ImageName, args []string) error {
				all, err := s.Metadata(ctx, name)
				if err != nil {
					return err
				}
				value, ok := all[args[0]]
				if !ok {
					return fault.New(fault.NotFound, "image %s has no key %q", name, args[0])
				}
				if c.JSON() {
					return c.showMetadata(args[0], value)
				}
				if _, err := fmt.Fprintln(c.Out, value); err != nil { // verbatim: a table would collapse its spaces
					return fmt.Errorf("print the result: %w", err)
				}
				return nil
			}),
		},
		&cobra.Command{
			Use: "list POOL/DIR/IMAGE", Short: "List keys and values", Args: takes(1, 1),
			RunE: c.requestKey(func(ctx context.Context, s *admin.Client, name events.ImageName, _ []string) error {
				all, err := s.Metadata(ctx, name)
				if err != nil {
					return err
				}
				pairs := []metadata{}
				for _, key := range slices.Sorted(maps.Keys(all)) {
					pairs = append(pairs, metadata{key, all[key]})
				}
				return c.Show(pairs, func(t *term.Table) { metadataRows(t, pairs...) })
			}),
		},
		&cobra.Command{
			Use: "remove POOL/DIR/IMAGE KEY", Short: "Remove a key", Args: takes(2, 2),
			RunE: c.requestKey(func(ctx context.Context, s *admin.Client, name events.ImageName, args []string) error {
				request := api.MetadataRequest{Image: name.Image, Key: args[0]}
				if err := api.MetadataUnset.Do(ctx, s.HostOf(name.DirectoryName), request); err != nil {
					return err
				}
				return c.ShowRemoved(args[0])
			}),
		},
	)
}

// requestKey is [cli.request] for a command whose arguments are an image and optionally a key and a value.
func (c *cli) requestKey(f func(context.Context, *admin.Client, events.ImageName, []string) error) func(*cobra.Command, []string) error {
	return c.request(named(admin.ParseImage, func(ctx context.Context, s *admin.Client, name events.ImageName, args []string) error {
		if len(args) > 1 {
			if err := checkKey(args[1]); err != nil {
				return err
			}
		}
		return f(ctx, s, name, args[1:])
	}))
}

func checkKey(key string) error {
	wrongLength := key == "" || len(key) > events.MetadataKeyMax
	if wrongLength || !utf8.ValidString(key) || strings.ContainsFunc(key, unicode.IsControl) {
		return fault.New(fault.Usage, "key %.300q: it has 1 to %d bytes of UTF-8 without control characters", key, events.MetadataKeyMax)
	}
	return nil
}

func (c *cli) showMetadata(key, value string) error {
	one := metadata{key, value}
	return c.Show(one, func(t *term.Table) { metadataRows(t, one) })
}

func metadataRows(t *term.Table, pairs ...metadata) {
	t.Row("KEY", "VALUE")
	for _, p := range pairs {
		t.Row(p.Key, p.Value)
	}
}

const featureHelp = `. There are three:

  read-only  Writes to the image are refused, at whatever site it is primary.
  local      The image is not mirrored: for swap and scratch disks. Its writes go to a journal
             that stays at this site. At other sites the image is empty. Its content here
             is deleted once another site has been primary. Snapshots leave it out.
  shared     Several gateways, programs and NBD clients of the owner may write at a time: for
             cluster file systems. Without it a second writer is refused.

Turning local on or off copies the image, which keeps its content at this site. No
client may have the image open.`

func newImageFeature(c *cli) *cobra.Command {
	newToggle := func(verb, short string, enabled bool) *cobra.Command {
		return &cobra.Command{
			Use: verb + " POOL/DIR/IMAGE FEATURE", Short: short, Long: short + featureHelp, Args: takes(2, 2),
			RunE: c.action(func(ctx context.Context, args []string) error {
				name, err := admin.ParseImage(args[0])
				if err != nil {
					return err
				}
				image, err := api.ImageFeature.Call(ctx, c.withProgress(name.DirectoryName, "changing "+name.String()),
					api.ImageFeatureRequest{Image: name.Image, Feature: args[1], Enabled: enabled})
				if err != nil {
					return err
				}
				return c.Show(image, func(t *term.Table) { imageRows(t, image) })
			}),
		}
	}
	return group("feature", "Enable or disable features of an image",
		newToggle("enable", "Turn a feature on", true), newToggle("disable", "Turn a feature off", false))
}

// localImageNotes returns a note that the local images of a directory begin empty when another site becomes primary,
// since their content is not mirrored. It returns nil if it finds no local images.
func localImageNotes(ctx context.Context, s *admin.Client, d api.Directory) []prose.Text {
	if local := s.LocalImages(ctx, d); local != "" {
		return []prose.Text{prose.Sprintf("local images begin empty whenever another site becomes primary: %s", local)}
	}
	return nil
}

func newImageFill(c *cli) *cobra.Command {
	var at flagvalue.Offset
	var length flagvalue.Size
	var pattern string
	cmd := &cobra.Command{
		Use: "fill POOL/DIR/IMAGE --offset N --length N --pattern HEX", Short: "Fill a range with copies of a pattern", Args: takes(1, 1),
		Long: `Fills a range of an image with copies of a pattern (SCSI WRITE SAME). The journal and
the replicas are given the pattern, not its copies.`,
	}
	cmd.RunE = c.request(named(admin.ParseImage, func(ctx context.Context, s *admin.Client, name events.ImageName, _ []string) error {
		if err := requireFlags(cmd, "offset", "length", "pattern"); err != nil {
			return err
		}
		bytes, err := hex.DecodeString(pattern)
		switch {
		case err != nil || len(bytes) == 0 || len(bytes) > events.PayloadMax:
			return fault.New(fault.Usage, "pattern %.40q: it is 1 to %d bytes as pairs of hexadecimal digits", pattern, events.PayloadMax)
		case uint64(length)%uint64(len(bytes)) != 0:
			return fault.New(fault.Usage, "length %d is no multiple of the pattern's %d bytes", uint64(length), len(bytes))
		}
		err = api.ImageFill.Do(ctx, s.HostOf(name.DirectoryName),
			api.ImageFillRequest{Image: name.Image, Offset: uint64(at), Length: uint64(length), Pattern: bytes})
		if err != nil {
			return err
		}
		return c.showRange(name, uint64(at), uint64(length))
	}))
	cmd.Flags().Var(&at, "offset", "where the range begins, in bytes")
	cmd.Flags().Var(&length, "length", "length of the range")
	cmd.Flags().StringVar(&pattern, "pattern", "", "the bytes to repeat, as hexadecimal `digits`")
	return cmd
}

func newImageCompareAndWrite(c *cli) *cobra.Command {
	var at flagvalue.Offset
	var compare, data string
	cmd := &cobra.Command{
		Use:   "compare-and-write POOL/DIR/IMAGE --offset N --compare FILE --data FILE",
		Short: "Write a range only if it contains the expected data", Args: takes(1, 1),
		Long: `Compares a range of the image with the --compare file and, if they match, writes
the --data file there, atomically (SCSI COMPARE AND WRITE). Both files have the
same length. On a mismatch nothing is written and the exit code is 5. One file
may be "-" for standard input.`,
	}
	cmd.RunE = c.request(named(admin.ParseImage, func(ctx context.Context, s *admin.Client, name events.ImageName, _ []string) (err error) {
		if err := requireFlags(cmd, "offset", "compare", "data"); err != nil {
			return err
		}
		request := api.ImageCompareRequest{Image: name.Image, Offset: uint64(at)}
		if request.Compare, err = c.ReadBytes(compare, events.ComparedMax); err != nil {
			return err
		}
		if request.Data, err = c.ReadBytes(data, events.ComparedMax); err != nil {
			return err
		}
		if len(request.Compare) != len(request.Data) || len(request.Data) == 0 {
			return fault.New(fault.Usage, "--compare has %d bytes and --data has %d: give as many of both, from 1 to %d",
				len(request.Compare), len(request.Data), events.ComparedMax)
		}
		if err = api.ImageCompare.Do(ctx, s.HostOf(name.DirectoryName), request); err != nil {
			return err
		}
		return c.showRange(name, uint64(at), uint64(len(request.Data)))
	}))
	cmd.Flags().Var(&at, "offset", "start of the range, in bytes")
	cmd.Flags().StringVar(&compare, "compare", "", "`file` with the expected data")
	cmd.Flags().StringVar(&data, "data", "", "`file` with the new data")
	return cmd
}

// requireFlags fails unless all the flags were given.
func requireFlags(cmd *cobra.Command, flags ...string) error {
	for _, name := range flags {
		if !cmd.Flags().Changed(name) {
			return fault.New(fault.Usage, "--%s is missing: %s", name, cmd.UseLine())
		}
	}
	return nil
}

// showRange prints what part of an image was written.
func (c *cli) showRange(name events.ImageName, at, length uint64) error {
	result := map[string]any{"image": name.String(), "offset": at, "length": length}
	return c.Show(result, func(t *term.Table) {
		t.Row("IMAGE", "OFFSET", "WRITTEN")
		t.Row(name, at, quantity.Size(length))
	})
}

func newImageRepair(c *cli) *cobra.Command {
	return &cobra.Command{
		Use: "repair POOL/DIR/IMAGE", Short: "Repair damaged blocks of an image from other copies", Args: takes(1, 1),
		Long: `Reads an image and its snapshots at the primary, while the image stays in use.
Bad and unreadable blocks are fetched from another copy of this site, or else from
a peer, and rewritten. If any remain, they are listed and the exit code is 1.

Reads and scrubs repair blocks too. Only this command also replaces an unreadable
block that has no checksum yet by another copy's block without one.

To repair a replica, run: tidemark mirror verify --repair POOL/DIR`,
		RunE: c.action(func(ctx context.Context, args []string) error {
			name, err := admin.ParseImage(args[0])
			if err != nil {
				return err
			}
			host := c.withProgress(name.DirectoryName, "reading "+name.String())
			r, err := api.ImageRepair.Call(ctx, host, api.ImageRequest{Image: name.Image})
			if err != nil {
				return err
			}
			if err := c.Show(r, func(t *term.Table) { repairedRows(t, r) }); err != nil {
				return err
			}
			if len(r.Left) == 0 {
				return nil
			}
			return fault.New(fault.Corrupt, "image %s: %d of %d damaged blocks still cannot be read: %s",
				name, r.Damaged-r.Repaired, r.Damaged, r.Left[0].Cause)
		}),
	}
}

// repairedRows prints the result of `image repair`: how many damaged blocks were found and repaired, and the ranges
// that still cannot be read.
func repairedRows(t *term.Table, r api.Repaired) {
	t.Row("objects read:", r.Objects)
	t.Row("blocks that could not be read:", r.Damaged)
	t.Row("repaired:", r.Repaired)
	if len(r.Left) == 0 {
		return
	}
	t.Gap()
	t.Row("OFFSET", "LENGTH", "CAUSE")
	for _, left := range r.Left {
		t.Row(left.Offset, quantity.Size(left.Length), left.Cause)
	}
}
