package main

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"unicode"
	"unicode/utf8"

	"github.com/spf13/cobra"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/proto/api"
)

// metadata is one key of an image as it is shown.
type metadata struct {
	Key   string `json:"key"`
	Value string `json:"value"`
}

func newImageMeta(c *cli) *cobra.Command {
	return group("meta", "Manage an image's metadata",
		&cobra.Command{
			Use: "set POOL/DIR/IMAGE KEY VALUE", Short: "Set the value of a key", Args: takes(3, 3),
			RunE: c.requestKey(func(ctx context.Context, s *Client, name events.ImageName, args []string) error {
				if len(args[1]) > events.MetadataValueMax || !utf8.ValidString(args[1]) {
					return fault.New(fault.Usage, "value of %q: it has at most %d bytes of UTF-8", args[0], events.MetadataValueMax)
				}
				_, err := CallByName[api.Nothing](ctx, s, name.DirectoryName, api.MetadataSet, api.MetadataRequest{Image: name.Image, Key: args[0], Value: args[1]})
				if err != nil {
					return err
				}
				return c.showMetadata(args[0], args[1])
			}),
		},
		&cobra.Command{
			Use: "get POOL/DIR/IMAGE KEY", Short: "Print the value of a key", Args: takes(2, 2),
			RunE: c.requestKey(func(ctx context.Context, s *Client, name events.ImageName, args []string) error {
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
			RunE: c.requestKey(func(ctx context.Context, s *Client, name events.ImageName, _ []string) error {
				all, err := s.Metadata(ctx, name)
				if err != nil {
					return err
				}
				pairs := []metadata{}
				for _, key := range slices.Sorted(maps.Keys(all)) {
					pairs = append(pairs, metadata{key, all[key]})
				}
				return c.Show(pairs, func(t *Table) { metadataRows(t, pairs...) })
			}),
		},
		&cobra.Command{
			Use: "remove POOL/DIR/IMAGE KEY", Short: "Remove a key", Args: takes(2, 2),
			RunE: c.requestKey(func(ctx context.Context, s *Client, name events.ImageName, args []string) error {
				_, err := CallByName[api.Nothing](ctx, s, name.DirectoryName, api.MetadataUnset, api.MetadataRequest{Image: name.Image, Key: args[0]})
				if err != nil {
					return err
				}
				return c.ShowRemoved(args[0])
			}),
		},
	)
}

// requestKey is [cli.request] for a command whose arguments are an image and optionally a key and a value.
func (c *cli) requestKey(f func(context.Context, *Client, events.ImageName, []string) error) func(*cobra.Command, []string) error {
	return c.request(func(ctx context.Context, s *Client, args []string) error {
		name, err := ParseImage(args[0])
		if err != nil {
			return err
		}
		if len(args) > 1 {
			if err := checkKey(args[1]); err != nil {
				return err
			}
		}
		return f(ctx, s, name, args[1:])
	})
}

func checkKey(key string) error {
	bad := key == "" || len(key) > events.MetadataKeyMax || !utf8.ValidString(key) || strings.ContainsFunc(key, unicode.IsControl)
	if bad {
		return fault.New(fault.Usage, "key %.300q: it has 1 to %d bytes of UTF-8 without control characters", key, events.MetadataKeyMax)
	}
	return nil
}

// Metadata returns the metadata of an image.
func (s *Client) Metadata(ctx context.Context, name events.ImageName) (map[string]string, error) {
	return CallByName[map[string]string](ctx, s, name.DirectoryName, api.MetadataList, api.ImageRequest{Image: name.Image})
}

func (c *cli) showMetadata(key, value string) error {
	one := metadata{key, value}
	return c.Show(one, func(t *Table) { metadataRows(t, one) })
}

func metadataRows(t *Table, pairs ...metadata) {
	t.Row("KEY", "VALUE")
	for _, p := range pairs {
		t.Row(p.Key, p.Value)
	}
}
