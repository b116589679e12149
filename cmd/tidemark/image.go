package main

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/proto/api"
	"tidemark/internal/status/overview"
	"tidemark/services/journal"
)

func newImage(c *cli) *cobra.Command {
	return group("image", "Manage disk images",
		newImageCreate(c), newImageList(c), newImageInfo(c), newImageResize(c), newImageRemove(c),
		newImageRename(c), newImageLink(c), newImageMeta(c), newImageFeature(c), newImageFill(c), newImageCompareAndWrite(c),
		newImageRepair(c))
}

func newImageCreate(c *cli) *cobra.Command {
	var bytes, objectBytes Size
	cmd := &cobra.Command{
		Use: "create POOL/DIR/IMAGE --size SIZE", Short: "Create an image, and its directory if it is missing", Args: takes(1, 1),
		RunE: c.request(func(ctx context.Context, s *Client, args []string) error {
			name, err := ParseImage(args[0])
			if err != nil {
				return err
			}
			if bytes == 0 {
				return fault.New(fault.Usage, "say how large the image is: --size SIZE")
			}
			image, err := s.CreateImage(ctx, name, uint64(bytes), uint64(objectBytes))
			if err != nil {
				return err
			}
			return c.Show(image, func(t *Table) { imageRows(t, image) })
		}),
	}
	cmd.Flags().Var(&bytes, "size", "size of the image")
	cmd.Flags().Var(&objectBytes, "object-size", "size of its objects, a power of two (default 4MiB)")
	return cmd
}

// CreateImage creates an image, and first its directory if that is missing. It waits until a new directory has a host,
// but not for a directory that its node cannot open.
func (s *Client) CreateImage(ctx context.Context, name events.ImageName, bytes, objectBytes uint64) (api.Image, error) {
	request := api.ImageCreateRequest{Image: name.Image, Size: bytes, ObjectSize: objectBytes}
	if err := journal.CheckCreation(request); err != nil { // before a directory is created for it
		return api.Image{}, err
	}
	d, err := s.Resolve(ctx, name.DirectoryName)
	if fault.CodeOf(err) == fault.NotFound {
		d, err = Call[api.Directory](ctx, s, api.DirectoryCreate, name.DirectoryName)
		if fault.CodeOf(err) == fault.Exists { // another client was faster, or a confusable name exists
			there, missing := s.Resolve(ctx, name.DirectoryName)
			if fault.CodeOf(missing) != fault.NotFound {
				d, err = there, missing
			}
		}
	}
	if err != nil {
		return api.Image{}, err
	}
	wait := s.cfg.Timeouts.Settle
	if d.Error == "" && d.State != overview.Mapped && !d.NoQuorum {
		wait = untilDeadline
	}
	return callHostFor[api.Image](ctx, s, d, wait, api.ImageCreate, request)
}

func newImageList(c *cli) *cobra.Command {
	return &cobra.Command{
		Use: "list [POOL[/DIR]]", Short: "List images", Args: takes(0, 1),
		RunE: c.request(func(ctx context.Context, s *Client, args []string) error {
			dirs, err := s.Directories(ctx, args)
			if err != nil {
				return err
			}
			answers := CallHosts[[]api.Image](ctx, s, dirs, api.ImageList)
			var images []api.Image
			var missing error
			for _, a := range answers {
				images = append(images, a.Reply...)
				missing = errors.Join(missing, a.Err)
			}
			slices.SortFunc(images, func(a, b api.Image) int { return cmp.Compare(a.Name, b.Name) })
			if err := c.Show(List(images), func(t *Table) { imageRows(t, images...) }); err != nil {
				return err
			}
			return missing // the directories that did not answer
		}),
	}
}

func newImageInfo(c *cli) *cobra.Command {
	return &cobra.Command{
		Use: "info POOL/DIR/IMAGE", Short: "Show an image", Args: takes(1, 1),
		RunE: c.request(func(ctx context.Context, s *Client, args []string) error {
			name, err := ParseImage(args[0])
			if err != nil {
				return err
			}
			image, err := CallByName[api.Image](ctx, s, name.DirectoryName, api.ImageInfo, api.ImageRequest{Image: name.Image})
			if err != nil {
				return err
			}
			return c.Show(image, func(t *Table) {
				t.Row("image:", image.Name)
				t.Row("id:", image.ID)
				t.Row("uuid:", image.UUID)
				t.Row("size:", overview.Size(image.Size))
				t.Row("object size:", overview.Size(image.ObjectSize))
				t.Row("objects with data:", image.Objects)
				t.Row("used here:", overview.Size(image.UsedBytes))
				t.Row("access:", accessTo(image))
				t.Row("names:", strings.Join(image.Names, ", "))
				t.Row("features:", strings.Join(image.Features, ", "))
				t.Row("parent:", image.Parent)
				if image.ConflictOf != "" {
					t.Row("conflict of:", image.ConflictOf)
				}
				if a := image.Aside; a != nil {
					t.Row("set aside:", "it lacks everything from "+a.From.String()+" on: "+a.Cause)
				}
				t.Row("snapshots:", image.Snapshots)
				t.Row("snapshot limit:", orNone(image.SnapshotLimit))
				t.Row("version:", image.Version)
			})
		}),
	}
}

func newImageResize(c *cli) *cobra.Command {
	var bytes Size
	var shrink bool
	cmd := &cobra.Command{
		Use: "resize POOL/DIR/IMAGE --size SIZE", Short: "Change an image's size", Args: takes(1, 1),
		RunE: c.request(func(ctx context.Context, s *Client, args []string) error {
			name, err := ParseImage(args[0])
			if err != nil {
				return err
			}
			if bytes == 0 {
				return fault.New(fault.Usage, "say how large the image is to be: --size SIZE")
			}
			image, err := CallByName[api.Image](ctx, s, name.DirectoryName, api.ImageResize,
				api.ImageResizeRequest{Image: name.Image, Size: uint64(bytes), AllowShrink: shrink})
			if err != nil {
				return err
			}
			return c.Show(image, func(t *Table) { imageRows(t, image) })
		}),
	}
	cmd.Flags().Var(&bytes, "size", "new size of the image")
	cmd.Flags().BoolVar(&shrink, "allow-shrink", false, "allow a smaller size, which discards the data beyond it")
	return cmd
}

func newImageRemove(c *cli) *cobra.Command {
	return &cobra.Command{
		Use: "remove POOL/DIR/IMAGE", Short: "Remove an image and its data, or one of several names", Args: takes(1, 1),
		Long: `Removes a name of an image. With its last name the image and its data are gone: that is
refused while it has snapshots, or a client has it open.`,
		RunE: c.request(func(ctx context.Context, s *Client, args []string) error {
			name, err := ParseImage(args[0])
			if err != nil {
				return err
			}
			if err := s.RemoveImage(ctx, name); err != nil {
				return err
			}
			return c.ShowRemoved(name.String())
		}),
	}
}

func imageRows(t *Table, images ...api.Image) {
	t.Row("IMAGE", "SIZE", "OBJECT SIZE", "USED", "ACCESS")
	for _, i := range images {
		t.Row(i.Name, overview.Size(i.Size), overview.Size(i.ObjectSize), overview.Size(i.UsedBytes), accessTo(i))
	}
}

func accessTo(i api.Image) string {
	if i.Aside != nil {
		return "set aside"
	}
	access := "read-write"
	if i.ReadOnly {
		access = "read-only"
	}
	if IsLocal(i) {
		access += ", local"
	}
	return access
}
