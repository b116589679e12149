package main

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"os"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"tidemark/cmd/tidemark/internal/bench"
	"tidemark/internal/base/fault"
)

// Bounds of a measurement.
const (
	benchBlockMax    = 128 << 10
	benchDepthMax    = 4096
	benchSizeMin     = 16 << 20
	benchDurationMax = 10 * time.Minute
	benchRoundsMax   = 100
)

// benchConfig holds the flags of the bench commands.
type benchConfig struct {
	dir           string
	duration      time.Duration
	rounds, depth int
	block, size   Size
}

type measurement func(context.Context, bench.Options) ([]bench.Result, error)

func newBench(c *cli) *cobra.Command {
	cmd := group("bench", "Run benchmarks on this machine",
		c.newMeasurement("append", "Measure journal appends against plain JetStream publishing", 256, bench.Append),
		c.newMeasurement("write", "Measure NBD write throughput and flush latency", 32, bench.Write),
		c.newMeasurement("replay", "Measure a replica's replay of a backlog against only reading it", 256, bench.Replay),
		c.newCompare(),
	)
	cmd.Long = `Each measurement sets up what it needs in a folder of its own and removes it.
Where there is a baseline, product and baseline run in turn, and the ratio is the
median of the rounds' ratios: compare ratios, not figures of different runs.`
	return cmd
}

func (c *cli) newMeasurement(name, short string, depth int, measure measurement) *cobra.Command {
	cfg := benchConfig{block: 4 << 10, size: 1 << 30}
	cmd := &cobra.Command{Use: name, Short: short, Args: takes(0, 0)}
	cmd.RunE = c.action(func(ctx context.Context, _ []string) error {
		if err := cfg.check(); err != nil {
			return err
		}
		results, err := measure(ctx, bench.Options{
			Dir: cfg.dir, Duration: cfg.duration, Rounds: cfg.rounds, Depth: cfg.depth,
			Size: uint64(cfg.size), Block: int(cfg.block), Log: c.Logger(slog.LevelError),
		})
		if err != nil {
			return err
		}
		return c.Show(results, func(t *Table) { benchTable(t, results) })
	})
	f := cmd.Flags()
	cfg.register(f)
	f.IntVar(&cfg.depth, "depth", depth, "writes in flight")
	f.Var(&cfg.block, "block", "size of one write")
	return cmd
}

// register defines the flags that every measurement has.
func (b *benchConfig) register(f *pflag.FlagSet) {
	f.StringVar(&b.dir, "dir", os.TempDir(), "`folder` on the disk to measure")
	DurationVar(f, &b.duration, "duration", cmp.Or(b.duration, 3*time.Second), "duration of each run in a round")
	f.IntVar(&b.rounds, "rounds", 5, "rounds of product and baseline")
	f.Var(&b.size, "size", "size of the image")
}

func (b benchConfig) check() error {
	switch {
	case b.block == 0 || b.block > benchBlockMax:
		return fault.New(fault.Usage, "--block is 1 to %d bytes", benchBlockMax)
	case b.depth < 1 || b.depth > benchDepthMax:
		return fault.New(fault.Usage, "--depth is 1 to %d", benchDepthMax)
	}
	return b.checkRounds()
}

// checkRounds checks the flags that every measurement has.
func (b benchConfig) checkRounds() error {
	switch {
	case b.size < benchSizeMin:
		return fault.New(fault.Usage, "--size is at least %d bytes", benchSizeMin)
	case b.rounds < 1 || b.rounds > benchRoundsMax:
		return fault.New(fault.Usage, "--rounds is 1 to %d", benchRoundsMax)
	case b.duration <= 0 || b.duration > benchDurationMax:
		return fault.New(fault.Usage, "--duration is up to %s", benchDurationMax)
	}
	return nil
}

func benchTable(t *Table, results []bench.Result) {
	t.Row("MEASUREMENT", "PRODUCT", "BASELINE", "RATIO", "UNIT", "BASELINE IS")
	for _, r := range results {
		baseline, ratio := "", ""
		if r.Baseline > 0 {
			baseline, ratio = fmt.Sprintf("%.0f", r.Baseline), fmt.Sprintf("%.2f", r.Ratio)
		}
		t.Row(r.Name, fmt.Sprintf("%.0f", r.Product), baseline, ratio, r.Unit, r.What)
	}
}
