package main

import (
	"context"
	"encoding/hex"

	"github.com/spf13/cobra"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/proto/api"
	"tidemark/internal/status/overview"
)

func newImageFill(c *cli) *cobra.Command {
	var at Offset
	var length Size
	var pattern string
	cmd := &cobra.Command{
		Use: "fill POOL/DIR/IMAGE --offset N --length N --pattern HEX", Short: "Fill a range with copies of a pattern", Args: takes(1, 1),
		Long: `Fills a range of an image with copies of a pattern (SCSI WRITE SAME). The journal and
the replicas are given the pattern, not its copies.`,
	}
	cmd.RunE = c.request(func(ctx context.Context, s *Client, args []string) error {
		name, err := ParseImage(args[0])
		if err != nil {
			return err
		}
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
		_, err = CallByName[api.Nothing](ctx, s, name.DirectoryName, api.ImageFill,
			api.ImageFillRequest{Image: name.Image, Offset: uint64(at), Length: uint64(length), Pattern: bytes})
		if err != nil {
			return err
		}
		return c.showRange(name, uint64(at), uint64(length))
	})
	cmd.Flags().Var(&at, "offset", "where the range begins, in bytes")
	cmd.Flags().Var(&length, "length", "length of the range")
	cmd.Flags().StringVar(&pattern, "pattern", "", "the bytes to repeat, as hexadecimal `digits`")
	return cmd
}

func newImageCompareAndWrite(c *cli) *cobra.Command {
	var at Offset
	var compare, data string
	cmd := &cobra.Command{
		Use: "compare-and-write POOL/DIR/IMAGE --offset N --compare FILE --data FILE", Short: "Write a range only if it contains the expected data", Args: takes(1, 1),
		Long: `Compares a range of the image with the --compare file and, if they match, writes
the --data file there, atomically (SCSI COMPARE AND WRITE). Both files have the
same length. On a mismatch nothing is written and the exit code is 5. One file
may be "-" for standard input.`,
	}
	cmd.RunE = c.request(func(ctx context.Context, s *Client, args []string) error {
		name, err := ParseImage(args[0])
		if err != nil {
			return err
		}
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
		if _, err = CallByName[api.Nothing](ctx, s, name.DirectoryName, api.ImageCompare, request); err != nil {
			return err
		}
		return c.showRange(name, uint64(at), uint64(len(request.Data)))
	})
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
	return c.Show(result, func(t *Table) { t.Row("IMAGE", "OFFSET", "WRITTEN"); t.Row(name, at, overview.Size(length)) })
}
