package main

import (
	"context"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"tidemark/events"
	"tidemark/internal/proto/api"
)

const featureHelp = `. There are three:

  read-only  Writes to the image are refused, at whatever site it is primary.
  local      The image is not mirrored: for swap and scratch disks. Its writes go to a journal
             that stays at this site. Other sites hold it empty, and so does this one once
             another has been primary. Snapshots leave it out.
  shared     Several gateways, programs and NBD clients of the owner may write at a time: for
             cluster file systems. Without it a second writer is refused.

A change of local keeps the content here, and copies it; no client may have the image open.
Neither local nor shared can be enabled while a known replica runs a version that lacks it.`

func newImageFeature(c *cli) *cobra.Command {
	turn := func(verb, short string, enabled bool) *cobra.Command {
		return &cobra.Command{
			Use: verb + " POOL/DIR/IMAGE FEATURE", Short: short, Long: short + featureHelp, Args: takes(2, 2),
			RunE: c.action(func(ctx context.Context, args []string) error {
				name, err := ParseImage(args[0])
				if err != nil {
					return err
				}
				image, err := longWork[api.Image](ctx, c, name.DirectoryName, "changing "+name.String(), api.ImageFeature,
					api.ImageFeatureRequest{Image: name.Image, Feature: args[1], Enabled: enabled})
				if err != nil {
					return err
				}
				return c.Show(image, func(t *Table) { imageRows(t, image) })
			}),
		}
	}
	return group("feature", "Enable or disable features of an image",
		turn("enable", "Turn a feature on", true), turn("disable", "Turn a feature off", false))
}

// IsLocal reports whether an image has the feature local.
func IsLocal(i api.Image) bool { return slices.Contains(i.Features, events.FeatureLocal) }

// LocalImages lists a directory's local images for a message. It returns "" if the request fails.
func (s *Client) LocalImages(ctx context.Context, d api.Directory) string {
	ctx, cancel := context.WithTimeout(ctx, s.cfg.Timeouts.Loss)
	defer cancel()
	images, _ := CallHost[[]api.Image](ctx, s, d, api.ImageList, api.Nothing{})
	var names []string
	for _, image := range images {
		if IsLocal(image) {
			names = append(names, image.Image)
		}
	}
	return strings.Join(names, ", ")
}

// localImageNotes explains what a change of primary does to local images.
func localImageNotes(ctx context.Context, s *Client, d api.Directory) []string {
	if local := s.LocalImages(ctx, d); local != "" {
		return []string{"local images begin empty whenever another site becomes primary: " + local}
	}
	return nil
}
