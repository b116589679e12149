package main

import (
	"cmp"
	"context"
	"runtime"
	"runtime/debug"

	"github.com/spf13/cobra"

	"tidemark/events"
)

// VersionInfo is the output of `version`.
type VersionInfo struct {
	Version  string `json:"version"`
	Revision string `json:"revision"`
	Go       string `json:"go"`
	Platform string `json:"platform"`
	// Format is the newest message format that the program reads, and the one it writes.
	Format int `json:"format"`
}

// Version returns the version that the Go tool has recorded in the binary.
func Version() VersionInfo {
	v := VersionInfo{Version: "devel", Go: runtime.Version(), Platform: runtime.GOOS + "/" + runtime.GOARCH, Format: events.FormatVersion}
	info, ok := debug.ReadBuildInfo()
	if !ok {
		return v
	}
	if m := info.Main.Version; m != "" && m != "(devel)" {
		v.Version = m
	}
	for _, s := range info.Settings {
		if s.Key == "vcs.revision" {
			v.Revision = s.Value
		}
	}
	return v
}

func newVersion(c *cli) *cobra.Command {
	return &cobra.Command{
		Use: "version", Short: "Show the program's version", Args: takes(0, 0),
		RunE: c.action(func(context.Context, []string) error {
			v := Version()
			return c.Show(v, func(t *Table) {
				t.Row("tidemark " + v.Version)
				t.Row("revision:", cmp.Or(v.Revision, "unknown (build in a git clone with -buildvcs=true)"))
				t.Row("built with:", v.Go+" "+v.Platform)
				t.Row("message format:", v.Format)
			})
		}),
	}
}
