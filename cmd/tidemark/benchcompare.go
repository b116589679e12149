package main

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"os/signal"
	"runtime"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"tidemark/cmd/tidemark/internal/compare"
	"tidemark/internal/base/fault"
	"tidemark/internal/status/overview"
	"tidemark/internal/store/applier"
)

// compareDurationMin is far above the millisecond in which fio counts.
const compareDurationMin = 50 * time.Millisecond

const compareHelp = `Starts Tidemark with its default durability, qemu-nbd (a raw file, its default cache)
and nbdkit (its file plugin) in a folder of their own under --dir, and drives each in
turn with fio's nbd engine over a unix socket. A server that is not installed is left
out. Rates are medians of the rounds, ratios are medians of the rounds' ratios.

All images have the same size and are filled first, so nobody reads holes. Rows of 4 KiB
and of 128 KiB get fresh servers, filled with writes of that size, which shapes the page
cache. Each round begins with the next server. After each run the server settles, before
the next one is measured: it answers a flush, Tidemark takes a checkpoint, the process
comes to rest, and the system writes back what is left. Settling counts towards no rate.
The server's processor time is given without and with it; fio's and that of the kernel's
own threads are not counted. A --duration below 5s leaves Tidemark's checkpoints out of
the slower rows. At depth 32 fio repeats a flush until one is answered, so their number
differs by server: -o json has it, and each round's rate.

Each --with adds a column: another Tidemark, with these flags of serve, in the same
turns. --with '' adds one without any, which shows the machine's noise.

Rows:`

// compareConfig holds the flags of `bench compare`.
type compareConfig struct {
	benchConfig
	rows, with []string
}

// Comparison is the setup and the result of `bench compare`. Its JSON keys are a stable interface.
type Comparison struct {
	Platform string            `json:"platform"`
	CPUs     int               `json:"cpus"`
	Dir      string            `json:"dir"`
	Size     uint64            `json:"size_bytes"`
	Rounds   int               `json:"rounds"`
	Seconds  float64           `json:"run_seconds"`
	Fio      string            `json:"fio_version"`
	Servers  []Column          `json:"servers"`
	Missing  []compare.Missing `json:"missing"`
	Rows     []compare.Row     `json:"rows"`
}

// Column is one server of a [Comparison].
type Column struct {
	Name    string   `json:"name"`
	Version string   `json:"version"`
	Flags   []string `json:"flags"` // from --with
}

func (c *cli) newCompare() *cobra.Command {
	cfg := compareConfig{benchConfig: benchConfig{size: 1 << 30, duration: applier.CheckpointAge + time.Second}}
	cmd := &cobra.Command{Use: "compare", Short: "Measure NBD rates beside qemu-nbd and nbdkit", Long: compareHelp, Args: takes(0, 0)}
	for _, l := range compare.Loads() {
		cmd.Long += fmt.Sprintf("\n  %-20s%s", l.Name, l.What)
	}
	cmd.RunE = c.action(func(ctx context.Context, _ []string) error {
		ctx, stop := untilHangUp(ctx)
		defer stop()
		plan, products, err := cfg.plan()
		if err != nil {
			return err
		}
		plan.Timeout = c.timeout
		result, err := Compare(ctx, &c.Console, cfg.dir, plan, products)
		if err := cmp.Or(ctx.Err(), err); err != nil {
			return err
		}
		return c.Show(result, result.Table)
	})
	f := cmd.Flags()
	cfg.register(f)
	f.StringSliceVar(&cfg.rows, "rows", []string{"*"}, "`names` of the rows to measure, with commas; * matches anything")
	f.StringArrayVar(&cfg.with, "with", nil, "`flags` of serve, with spaces, for one more column; may be repeated")
	return cmd
}

// untilHangUp keeps a closed terminal or pipe from killing the process before it has removed its images. SIGHUP cancels
// the context, and SIGPIPE is discarded.
func untilHangUp(ctx context.Context) (context.Context, func()) {
	stop := func() {}
	if !signal.Ignored(syscall.SIGHUP) { // as under nohup
		ctx, stop = signal.NotifyContext(ctx, syscall.SIGHUP)
	}
	broken := make(chan os.Signal, 1)
	signal.Notify(broken, syscall.SIGPIPE)
	return ctx, func() {
		signal.Stop(broken)
		stop()
	}
}

// Compare finds the tools, starts the servers in a folder under dir, and measures them. products are the Tidemark
// servers to run. The installed peers are added to them.
func Compare(ctx context.Context, c *Console, dir string, plan compare.Plan, products []Column) (result Comparison, err error) {
	finding, cancel := context.WithTimeout(ctx, plan.Timeout)
	defer cancel()
	if plan.Fio, err = compare.FindFio(finding); err != nil {
		return result, err
	}
	peers, missing := compare.FindPeers(finding)
	stage, err := newTestbed(dir, plan.Size, len(products), len(peers))
	if err != nil {
		return result, err
	}
	progress := c.Progress()
	defer func() {
		progress.End()
		err = cmp.Or(err, stage.close())
	}()
	for _, m := range missing {
		progress.Begin(leftOut(m))
	}
	progress.SetUnit(func(runs uint64) string {
		if runs == 1 {
			return "1 run"
		}
		return fmt.Sprintf("%d runs", runs)
	})
	result = Comparison{
		Platform: Version().Platform, CPUs: runtime.NumCPU(), Dir: dir, Size: plan.Size, Rounds: plan.Rounds,
		Seconds: plan.Duration.Seconds(), Fio: plan.Fio.Version, Servers: products, Missing: List(missing),
	}
	for _, p := range peers {
		result.Servers = append(result.Servers, Column{p.Name, p.Version, []string{}})
	}
	plan.Fio.Attributes, plan.Progress = childAttributes(), compare.Progress{Begin: progress.Begin, At: progress.Update}
	result.Rows, err = plan.Run(ctx, func(ctx context.Context) ([]compare.Server, error) {
		progress.Begin("starting the servers in " + stage.folder)
		err := stage.start(ctx, plan.Timeout, products, peers)
		return stage.servers, err
	})
	return result, err
}

// plan validates the flags, and returns the measurement plan and the Tidemark servers to run.
func (cfg compareConfig) plan() (plan compare.Plan, products []Column, err error) {
	if cfg.duration < compareDurationMin {
		return plan, nil, fault.New(fault.Usage, "--duration is at least %s", compareDurationMin)
	}
	if err := cfg.checkRounds(); err != nil {
		return plan, nil, err
	}
	plan = compare.Plan{Rounds: cfg.rounds, Duration: cfg.duration, Size: uint64(cfg.size - cfg.size%compare.LargeBlock)}
	if plan.Loads, err = compare.Choose(cfg.rows); err != nil {
		return plan, nil, fmt.Errorf("--rows: %w", err)
	}
	version := "tidemark " + Version().Version
	products = []Column{{Name: "tidemark", Version: version, Flags: []string{}}}
	for i, with := range cfg.with {
		flags := strings.Fields(with)
		if err := checkServeFlags(flags); err != nil {
			return plan, nil, fault.New(fault.Usage, "--with %q: %w", with, err)
		}
		products = append(products, Column{Name: fmt.Sprintf("tidemark-%d", i+2), Version: version, Flags: flags})
	}
	return plan, products, nil
}

// checkServeFlags rejects flags that serve cannot parse, and flags that would move a server out of its folder or join
// it to another site.
func checkServeFlags(args []string) error {
	f := newServe(&cli{}).Flags()
	new(cli).register(f)
	f.BoolP("help", "h", false, "")
	if err := f.Parse(args); err != nil {
		return err
	}
	if f.NArg() > 0 {
		return fmt.Errorf("%q is no flag of serve", f.Arg(0))
	}
	var err error
	f.Visit(func(flag *pflag.Flag) {
		taken := []string{"data", "config", "services", "nbd", "guestbook", "site-key", "auth", "creds", "help", "output"}
		if slices.Contains(taken, flag.Name) || strings.HasPrefix(flag.Name, "nats-") || strings.HasPrefix(flag.Name, "cluster-") {
			err = fmt.Errorf("--%s cannot be changed: the measurement sets up a site of its own", flag.Name)
		}
	})
	return err
}

func leftOut(m compare.Missing) string {
	return fmt.Sprintf("%s is left out because %s: install %s", m.Name, m.Reason, m.Install)
}

// Table prints rates, ratios and processor times, and then how they were measured.
func (r Comparison) Table(t *Table) {
	r.byServer(t, "RATE", func(row compare.Row, f compare.Figures) string { return formatRate(f.Rate, row.Unit) })
	for _, to := range r.Servers {
		r.ratiosTo(t, to.Name)
	}
	r.byServer(t, "CPU PER REQUEST", func(_ compare.Row, f compare.Figures) string {
		if f.SettledProcessor == 0 {
			return ""
		}
		return fmt.Sprintf("%.0f (%.0f) us", f.Processor, f.SettledProcessor)
	})
	t.Line("In brackets: the range of the rounds' ratios, and the processor time with settling.")
	t.Line(fmt.Sprintf("Rounds: %d, each run %gs. Images: %s, in %s. Machine: %s, %d CPUs. Driven by %s.",
		r.Rounds, r.Seconds, overview.Size(r.Size), r.Dir, r.Platform, r.CPUs, r.Fio))
	for _, s := range r.Servers {
		if len(s.Flags) > 0 {
			s.Version += ", with " + strings.Join(s.Flags, " ")
		}
		t.Line(s.Name + ": " + s.Version)
	}
	for _, m := range r.Missing {
		t.Line(leftOut(m))
	}
	t.Gap()
	for _, row := range r.Rows {
		t.Line(row.Name + ": " + row.What)
		t.Line("  fio " + strings.Join(row.Fio, " ") + " --uri=URI")
	}
}

// ratiosTo prints the ratios to one server, if there are any.
func (r Comparison) ratiosTo(t *Table, to string) {
	r.byServer(t, "RATIO TO "+strings.ToUpper(to), func(_ compare.Row, f compare.Figures) string {
		for _, ratio := range f.Ratios {
			if ratio.To == to {
				return fmt.Sprintf("%.2f (%.2f-%.2f)", ratio.Median, ratio.Min, ratio.Max)
			}
		}
		return ""
	})
}

// byServer prints a table with a column for each server that has at least one value.
func (r Comparison) byServer(t *Table, title string, cell func(compare.Row, compare.Figures) string) {
	lines := [][]any{{title}}
	for _, row := range r.Rows {
		lines = append(lines, []any{row.Name})
	}
	for i, s := range r.Servers {
		if !slices.ContainsFunc(r.Rows, func(row compare.Row) bool { return cell(row, row.Servers[i]) != "" }) {
			continue
		}
		lines[0] = append(lines[0], strings.ToUpper(s.Name))
		for j, row := range r.Rows {
			lines[j+1] = append(lines[j+1], cell(row, row.Servers[i]))
		}
	}
	if len(lines[0]) == 1 {
		return
	}
	for _, cells := range lines {
		t.Row(cells...)
	}
	t.Gap()
}

func formatRate(rate float64, unit string) string {
	switch {
	case unit != compare.Requests:
		return fmt.Sprintf("%.0f %s", rate, unit)
	case rate < 1000:
		return fmt.Sprintf("%.0f/s", rate)
	}
	return fmt.Sprintf("%.1f k/s", rate/1000)
}
