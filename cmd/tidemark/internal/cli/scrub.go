package cli

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"tidemark/cmd/tidemark/internal/flagvalue"
	"tidemark/cmd/tidemark/internal/term"
	"tidemark/events"
	"tidemark/internal/admin"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/prose"
	"tidemark/internal/base/quantity"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/hints"
	"tidemark/internal/status/overview"
)

// scrubbed is the output of `scrub --wait`.
type scrubbed struct {
	Directory string `json:"directory"`
	*api.ScrubResult
	Seconds float64 `json:"seconds"`
}

func newScrub(c *cli) *cobra.Command {
	var wait bool
	var bandwidth uint64
	var trusted, within string
	cmd := &cobra.Command{
		Use: "scrub POOL/DIR", Short: "Check every stored block of a directory, and repair what is bad", Args: takes(1, 1),
		Long: `Starts a job that reads each stored block of every copy at this site, at a primary
or a replica. It repairs bad blocks from other copies, compares the copies, also with
those at other sites, and gives checksums to blocks that have none. It yields to guests,
and continues after a restart.
A copy that is away is named as not scrubbed, and is scrubbed when it is back.

With --wait the command prints the result, and the exit code is 1 if damage remains.
--timeout limits the time without a progress report, not the total time.

The command joins and resumes a scrub that was requested before, and replaces an
automatic one. 'pool set --scrub-every' says how often those run.

Where copies differ without a majority of independent ones, a scrub overwrites nothing.
Read those ranges at each copy. Then name the right copy with --trust: the scrub
overwrites the others' blocks there, for good. It changes only this site's copies, so if
another site is wrong, run it there.`,
	}
	run := func(ctx context.Context, s *admin.Client, name events.DirectoryName, _ []string) (err error) {
		var request api.ScrubRequest
		if cmd.Flags().Changed("bandwidth") {
			request.Bandwidth = &bandwidth
		}
		if request.Trust, err = parseTrust(trusted, within); err != nil {
			return err
		}

		reqCtx, cancel := context.WithTimeout(ctx, c.timeout)
		defer cancel()
		d, err := s.Resolve(reqCtx, name)
		if err != nil {
			return err
		}
		job, err := api.ScrubStart.Call(reqCtx, s.Host(d), request)
		if err != nil {
			return err
		}
		if !wait {
			return showJob(c, job)
		}
		return awaitScrub(ctx, c, s, d, job)
	}
	cmd.RunE = c.withClient(named(admin.ParseDirectory, run))
	cmd.Flags().BoolVar(&wait, "wait", false, "wait until the scrub has ended, and print its result")
	cmd.Flags().Var((*flagvalue.Rate)(&bandwidth), "bandwidth", "bytes per second that each copy may read, like 10MiB; 0: no bound")
	cmd.Flags().StringVar(&trusted, "trust", "", "the `node` or peer whose blocks replace the others' where no majority decides")
	cmd.Flags().StringVar(&within, "range", "", "limit --trust to `IMAGE[@SNAP]:FIRST-LAST`, with the bytes that a scrub has named")
	return cmd
}

// parseTrust parses the values of `scrub --trust` and `--range`. trusted names the copy whose blocks win where copies
// differ without a majority, and within limits that to a range of one image. It returns nil if neither flag was given.
func parseTrust(trusted, within string) (trust *api.ScrubTrust, _ error) {
	switch {
	case trusted == "" && within != "":
		return nil, fault.New(fault.Usage, "--range needs --trust")
	case trusted != "":
		trust = &api.ScrubTrust{Copy: trusted}
	}
	if within == "" {
		return trust, nil
	}

	// The form is IMAGE:FIRST-LAST.
	image, span, _ := strings.CutLast(within, ":")
	first, last, _ := strings.Cut(span, "-")
	var firstErr, lastErr error
	trust.First, firstErr = strconv.ParseUint(first, 10, 64)
	trust.Last, lastErr = strconv.ParseUint(last, 10, 64)
	validRange := firstErr == nil && lastErr == nil && trust.First <= trust.Last
	if image == "" || !validRange {
		return nil, fault.New(fault.Usage, "--range %q: write it like disk0:20480-24575", within)
	}
	trust.Image = image
	return trust, nil
}

// awaitScrub waits for a scrub job, which checks and repairs the stored blocks of a directory, and prints its result.
// It returns an error if the job has failed, or if blocks remain damaged or still differ between the copies.
func awaitScrub(ctx context.Context, c *cli, s *admin.Client, d api.Directory, job api.Job) error {
	job, err := awaitSuccess(ctx, c, s, d, job)
	if job.Scrub == nil {
		return err
	}
	result := scrubbed{Directory: d.Name, ScrubResult: job.Scrub, Seconds: max(0, job.Ended.Sub(job.Created).Seconds())}
	if err := c.Show(result, result.table); err != nil {
		return err
	}
	switch {
	case err != nil:
		return err
	case result.DamagedBlocks > 0:
		return fault.New(fault.Corrupt, "%sno good copy is within reach for %d of its blocks; `%s` says what helps",
			prose.Subject(d.Name), result.DamagedBlocks, hints.Command("status"))
	case result.DifferingBlocks > 0:
		return fault.New(fault.Corrupt, "%sits copies differ in %s, and no majority tells which is right; nothing was overwritten there; `%s` says what helps",
			prose.Subject(d.Name), quantity.Count(result.DifferingBlocks, "block", "blocks"), hints.Command("status"))
	}
	return nil
}

// table prints the result of `scrub --wait`: a row for each copy, the ranges that remain damaged or differ, and a
// summary.
func (r scrubbed) table(t *term.Table) {
	t.Row("COPY", "CHECKED", "REPAIRED", "DAMAGED", "DIFFERING", "UNPROVEN")
	for _, c := range r.Copies {
		t.Row(c.Name(), quantity.Size(c.CheckedBytes), c.RepairedBlocks, c.DamagedBlocks, c.DifferingBlocks, c.UnprovenBlocks)
	}
	t.Gap()
	for _, c := range r.Copies {
		if c.NotScrubbed != "" {
			t.Line(c.Name() + " was not scrubbed: " + term.OneLine(c.NotScrubbed))
		} else if len(c.NotComparedWith) > 0 {
			t.Line(c.Name() + " was not compared with " + strings.Join(c.NotComparedWith, ", "))
			if c.UnprovenBlocks > 0 {
				t.Line("its unproven blocks have checksums, but stay unproven until a scrub can compare them")
			}
		}
		for _, where := range c.Damaged {
			t.Line("damaged at " + c.Name() + ": " + where)
		}
		for _, where := range c.Differing {
			t.Line("differing at " + c.Name() + ": " + where)
		}
	}
	t.Line(fmt.Sprintf("scrubbed %s in %.1fs: %s", r.Directory, r.Seconds, overview.ScrubText(r.ScrubResult)))
}

// scrubRows prints the table of scrubs in `status --all`. It lists the directories that have been scrubbed, or that
// have unproven data, which no scrub has confirmed yet. It suggests a scrub if a directory has data without checksums
// and no scrub job.
func scrubRows(t *term.Table, rows []overview.Row) {
	rows = slices.DeleteFunc(slices.Clone(rows), func(d overview.Row) bool {
		return d.Scrub == nil || (d.Scrub.Last == nil && d.Scrub.UnprovenBytes == 0)
	})
	if len(rows) == 0 {
		return
	}
	t.Gap()
	t.Row("SCRUB OF", "PROVEN", "LAST", "RESULT")

	var unproven []string
	for _, d := range rows {
		last, result := "never", ""
		if r := d.Scrub.Last; r != nil {
			last = r.Ended.Time().Format(time.RFC3339)
			result = overview.ScrubText(r)
		}
		proven := overview.ProvenText(d.Scrub)
		if d.Scrub.ProvisionalBytes > 0 {
			proven += " (" + overview.ChecksumsText(d.Scrub) + " with checksums)"
		}
		t.Row(d.Directory, proven, last, result)

		lacksChecksums := d.Scrub.UnprovenBytes > d.Scrub.ProvisionalBytes
		isScrub := func(j api.Job) bool { return j.Type == events.JobScrub }
		if lacksChecksums && !slices.ContainsFunc(d.Jobs, isScrub) {
			unproven = append(unproven, d.Directory)
		}
	}
	if len(unproven) > 0 {
		t.Line("some data have no checksums until a scrub has read them: " + hints.Command("scrub", unproven[0]))
	}
}
