package demo

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"time"

	"tidemark/cmd/tidemark/internal/admin"
	"tidemark/cmd/tidemark/internal/compare"
	"tidemark/cmd/tidemark/internal/server"
	"tidemark/cmd/tidemark/internal/term"
	"tidemark/events"
	"tidemark/internal/base/diskspace"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/wait"
	"tidemark/internal/daemon/program"
	"tidemark/internal/nbd/nbdclient"
	"tidemark/internal/proto/api"
	"tidemark/internal/status/overview"
	"tidemark/internal/store/applier"
)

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

// Compare finds the tools, starts the servers in a folder under dir, and measures them. products are the Tidemark
// servers to run. The third-party servers that are installed run too.
func Compare(ctx context.Context, c *term.Console, dir string, plan compare.Plan, products []Column) (result Comparison, err error) {
	findCtx, cancel := context.WithTimeout(ctx, plan.Timeout)
	defer cancel()
	if plan.Fio, err = compare.FindFio(findCtx); err != nil {
		return result, err
	}
	peers, missing := compare.FindPeers(findCtx)
	bed, err := newTestbed(dir, plan.Size, len(products), len(peers))
	if err != nil {
		return result, err
	}
	progress := c.Progress()
	defer func() {
		progress.End()
		err = cmp.Or(err, bed.close())
	}()
	for _, m := range missing {
		progress.Begin(leftOutText(m))
	}
	progress.SetUnit(func(runs uint64) string {
		if runs == 1 {
			return "1 run"
		}
		return fmt.Sprintf("%d runs", runs)
	})
	result = Comparison{
		Platform: server.Version().Platform, CPUs: runtime.NumCPU(), Dir: dir, Size: plan.Size, Rounds: plan.Rounds,
		Seconds: plan.Duration.Seconds(), Fio: plan.Fio.Version, Servers: products, Missing: term.List(missing),
	}
	for _, p := range peers {
		result.Servers = append(result.Servers, Column{p.Name, p.Version, []string{}})
	}
	plan.Fio.Attributes, plan.Progress = childAttributes(), compare.Progress{Begin: progress.Begin, At: progress.Update}
	result.Rows, err = plan.Run(ctx, func(ctx context.Context) ([]compare.Server, error) {
		progress.Begin("starting the servers in " + bed.folder)
		err := bed.start(ctx, plan.Timeout, products, peers)
		return bed.servers, err
	})
	return result, err
}

func leftOutText(m compare.Missing) string {
	return fmt.Sprintf("%s is left out because %s: install %s", m.Name, m.Reason, m.Install)
}

// Table prints rates, ratios and processor times, and then how they were measured.
func (r Comparison) Table(t *term.Table) {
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
		t.Line(leftOutText(m))
	}
	t.Gap()
	for _, row := range r.Rows {
		t.Line(row.Name + ": " + row.What)
		t.Line("  fio " + strings.Join(row.Fio, " ") + " --uri=URI")
	}
}

// ratiosTo prints the ratios to one server, if there are any.
func (r Comparison) ratiosTo(t *term.Table, to string) {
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
func (r Comparison) byServer(t *term.Table, title string, cell func(compare.Row, compare.Figures) string) {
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

const (
	comparePrefix = "tidemark-bench-"
	compareImage  = "bench/disk0"
	// compareJournalBytes is the space for one journal: the data of one checkpoint, and the data written during it.
	compareJournalBytes = 2 * applier.CheckpointBytes
)

// testbed holds the servers of a comparison and their folders.
type testbed struct {
	folder   string // absolute
	sockets  string // equals folder, unless that path is too long for a socket
	size     uint64
	servers  []compare.Server
	children []*child
	clients  []*admin.Client
}

// newTestbed creates the folders for the given numbers of servers, if the disk has enough space.
func newTestbed(dir string, size uint64, products, peers int) (*testbed, error) {
	dir, err := filepath.Abs(dir)
	if err != nil {
		return nil, fmt.Errorf("--dir: %w", err)
	}
	s := &testbed{size: size}
	if s.folder, err = os.MkdirTemp(dir, comparePrefix); err != nil {
		return nil, fmt.Errorf("make a folder to measure in: %w", err)
	}
	s.sockets = s.folder
	free, total, err := diskspace.Free(dir)
	if err == nil {
		err = checkSpace(dir, free-min(free, diskspace.DiskReserve(total)), size, products, peers)
	}
	if err == nil {
		err = s.placeSockets(products + peers)
	}
	if err != nil {
		return nil, cmp.Or(err, s.close())
	}
	return s, nil
}

// checkSpace fails if the images and journals need more than the usable bytes.
func checkSpace(dir string, usable, size uint64, products, peers int) error {
	journals := uint64(products) * compareJournalBytes
	if images := uint64(products + peers); usable < journals || size > (usable-journals)/images {
		return fault.New(fault.NoSpace, "the disk of %s has %s to spare, too little for %d × %s of images and %s of journals: choose a smaller --size or another --dir",
			dir, overview.Size(usable), images, overview.Size(size), overview.Size(journals))
	}
	return nil
}

// placeSockets moves the sockets to a temporary folder if their paths would be too long.
func (s *testbed) placeSockets(servers int) error {
	if len(s.socket(servers)) <= server.UnixPathMax {
		return nil
	}
	temporary, err := filepath.Abs(os.TempDir())
	if err == nil {
		temporary, err = os.MkdirTemp(temporary, comparePrefix)
	}
	if err != nil {
		return fmt.Errorf("the path of --dir is too long for a unix socket, and TMPDIR takes none: %w", err)
	}
	if s.sockets = temporary; len(s.socket(servers)) > server.UnixPathMax {
		return fault.New(fault.Usage, "the path of a unix socket has at most %d bytes, and both --dir and TMPDIR are too long for that: set TMPDIR to a shorter one", server.UnixPathMax)
	}
	return nil
}

// data returns the folder of the images and logs.
func (s *testbed) data() string { return filepath.Join(s.folder, "data") }

func (s *testbed) socket(server int) string {
	return filepath.Join(s.sockets, strconv.Itoa(server)+".sock")
}

// start replaces the running servers with new ones that have empty images. Each product is compared with every peer.
// Products with extra flags are also compared with the first product.
func (s *testbed) start(ctx context.Context, timeout time.Duration, products []Column, peers []compare.Peer) error {
	s.kill()
	if err := cmp.Or(os.RemoveAll(s.data()), os.Mkdir(s.data(), 0o700)); err != nil {
		return err
	}
	within := func(name string, start func(context.Context) error) error {
		ctx, cancel := context.WithTimeout(ctx, timeout)
		defer cancel()
		if err := start(ctx); err != nil {
			return fmt.Errorf("start %s: %w", name, err)
		}
		return nil
	}
	var against []string
	for _, p := range peers {
		against = append(against, p.Name)
	}
	for i, p := range products {
		if i == 1 {
			against = append(slices.Clone(against), products[0].Name)
		}
		if err := within(p.Name, func(ctx context.Context) error { return s.startProduct(ctx, p, against) }); err != nil {
			return err
		}
	}
	for _, p := range peers {
		if err := within(p.Name, func(ctx context.Context) error { return s.startPeer(ctx, p) }); err != nil {
			return err
		}
	}
	return nil
}

// launch starts the next server's process and registers the server, with a Settle function that sends a flush.
func (s *testbed) launch(name, export, executable string, args func(socket string) []string) (*compare.Server, *child, error) {
	socket := s.socket(len(s.servers))
	process, err := startChild(executable, args(socket), filepath.Join(s.data(), name+".log"))
	if err != nil {
		return nil, nil, err
	}
	s.children = append(s.children, process)
	s.servers = append(s.servers, compare.Server{
		Name: name, Socket: socket, Export: export, PID: process.process.Pid,
		Settle:  func(ctx context.Context) error { return flushExport(ctx, socket, export) },
		Explain: func(err error) error { return explainByChild(process, err) },
	})
	return &s.servers[len(s.servers)-1], process, nil
}

// startProduct starts a Tidemark server with an empty image. Its Settle function also waits for a checkpoint.
func (s *testbed) startProduct(ctx context.Context, p Column, against []string) error {
	executable, err := os.Executable()
	if err != nil {
		return fmt.Errorf("find this program: %w", err)
	}
	server, process, err := s.launch(p.Name, compareImage, executable, func(socket string) []string {
		return append([]string{
			"serve", "--data", filepath.Join(s.data(), p.Name), "--site", "bench", "--node", "bench",
			"--nats-listen", "127.0.0.1:0", "--nbd", server.UnixPrefix + socket, "--http", "", "--log-level", "warn",
		}, p.Flags...)
	})
	if err != nil {
		return err
	}
	values, err := process.awaitReady(ctx)
	if exit := (*exec.ExitError)(nil); err != nil && fault.CodeOf(err) != fault.Timeout && errors.As(process.err, &exit) && exit.ExitCode() == 2 {
		return fault.New(fault.Usage, "serve refuses its flags: %s", process.logTail())
	} else if err != nil {
		return err
	}
	site := admin.New(admin.Config{URL: values["nats"], Timeouts: program.DefaultTimeouts()})
	s.clients = append(s.clients, site)
	image, err := admin.ParseImage(compareImage)
	if err != nil {
		return err
	}
	if _, err := admin.Call[api.Pool](ctx, site, api.PoolCreate, api.Pool{Pool: image.Pool}); err != nil {
		return fmt.Errorf("create the pool: %w", err)
	}
	if _, err := site.CreateImage(ctx, image, s.size, 0); err != nil {
		return fmt.Errorf("create the image: %w", err)
	}
	flush := server.Settle
	server.Against, server.Settle = against, func(ctx context.Context) error {
		if err := flush(ctx); err != nil {
			return err
		}
		return awaitCheckpoint(ctx, site, image)
	}
	return nil
}

func (s *testbed) startPeer(ctx context.Context, p compare.Peer) error {
	file := filepath.Join(s.data(), p.Name+".raw")
	if err := os.WriteFile(file, nil, 0o600); err != nil {
		return err
	}
	if err := os.Truncate(file, int64(s.size)); err != nil {
		return err
	}
	server, process, err := s.launch(p.Name, "", p.Path, func(socket string) []string { return p.Args(socket, file) })
	if err != nil {
		return err
	}
	for server.Settle(ctx) != nil {
		select {
		case <-process.ended:
			return server.Explain(errors.New("it does not serve"))
		case <-ctx.Done():
			return server.Explain(fault.New(fault.Timeout, "it does not serve"))
		case <-time.After(pollInterval):
		}
	}
	return nil
}

// kill kills the servers. Their data is disposable.
func (s *testbed) kill() {
	for _, site := range s.clients {
		site.Close()
	}
	for i, process := range s.children {
		process.kill()
		_ = os.Remove(s.socket(i)) // the server may not have created it
	}
	s.servers, s.children, s.clients = nil, nil, nil
}

// close kills the servers and removes their folders.
func (s *testbed) close() error {
	s.kill()
	if err := cmp.Or(os.RemoveAll(s.folder), os.RemoveAll(s.sockets)); err != nil {
		return fmt.Errorf("remove the folder of the measurement: %w", err)
	}
	return nil
}

// explainByChild adds a child's exit status and the end of its log to an error, because the log is about to be removed.
func explainByChild(process *child, err error) error {
	select {
	case <-process.ended:
		err = fmt.Errorf("%w; the server has ended with %v", err, process.err) //nolint:errorlint // it may be nil
	case <-time.After(pollInterval): // its sockets close before it is reaped
	}
	if log, statErr := os.Stat(process.log); statErr == nil && log.Size() > 0 {
		err = fmt.Errorf("%w; %s", err, process.logTail())
	}
	return err
}

func flushExport(ctx context.Context, socket, export string) error {
	conn, err := nbdclient.Dial(ctx, "unix", socket, export)
	if err == nil {
		err = cmp.Or(conn.Flush(ctx), conn.Close(ctx))
	}
	if err != nil {
		return fmt.Errorf("flush: %w", err)
	}
	return nil
}

// awaitCheckpoint waits until a checkpoint covers everything that the image's directory has logged. It sets a metadata
// key, because every operation triggers a checkpoint regardless of the site's limits.
func awaitCheckpoint(ctx context.Context, s *admin.Client, image events.ImageName) error {
	for asked := false; ; asked = true {
		status, err := admin.CallByName[api.Status](ctx, s, image.DirectoryName, api.DirectoryStatus, api.Nothing{})
		if err == nil && status.Committed.Position == status.Position.Position {
			return nil
		}
		if err == nil && !asked {
			request := api.MetadataRequest{Image: image.Image, Key: "settled", Value: status.Position.Position.String()}
			_, err = admin.CallByName[api.Nothing](ctx, s, image.DirectoryName, api.MetadataSet, request)
		}
		if err != nil || !wait.Sleep(ctx, pollInterval) {
			return fmt.Errorf("wait for the checkpoint: %w", cmp.Or(err, ctx.Err()))
		}
	}
}
