package cli

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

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

func newMirror(c *cli) *cobra.Command {
	return group("mirror", "Manage replicas, peers and failover",
		&cobra.Command{
			Use: "enable POOL", Short: "Enable mirroring of a pool", Args: takes(1, 1),
			RunE: c.request(func(ctx context.Context, s *admin.Client, args []string) error {
				return c.changePool(ctx, s, api.MirrorEnable, args[0])
			}),
		},
		&cobra.Command{
			Use: "disable POOL", Short: "Disable mirroring of a pool", Args: takes(1, 1),
			RunE: c.request(func(ctx context.Context, s *admin.Client, args []string) error {
				return c.changePool(ctx, s, api.MirrorDisable, args[0])
			}),
		},
		newMirrorAdd(c),
		newMirrorRemove(c), newMirrorRemoved(c), newMirrorKeep(c), newMirrorDefaults(c),
		newMirrorStatus(c),
		newMirrorPromote(c),
		newMirrorDemote(c),
		newMirrorResync(c), newMirrorSet(c), newMirrorDirmap(c), newMirrorDiscard(c), newMirrorDistribution(c),
		newMirrorDaemons(c), newMirrorPlacement(c), newMirrorVerify(c),
		newMirrorAvailable(c), newMirrorPause(c), newMirrorResume(c), newMirrorTrash(c), newMirrorRetained(c),
		newPeer(c),
	)
}

func newMirrorAdd(c *cli) *cobra.Command {
	var from string
	var all bool
	cmd := &cobra.Command{
		Use: "add POOL/DIR", Short: "Create a replica of a peer's directory, tree or pool", Args: takes(1, 1),
		Long: `Creates a replica of a peer's directory at this site. The replica follows that
directory wherever it is primary later. If several sites have different
directories of this name, choose one with --from SITE.

POOL/DIR/... adds every directory at and below a path, and POOL --all every
directory of a pool, including those created later. --from SITE limits this to
one peer. A replica that you remove stays excluded until you add it or its tree
again. 'tidemark mirror available POOL' lists the peers' directories, and why
any is not followed.

POOL/... is the same as POOL --all. POOL alone is only the pool's root directory, and
is refused if the peers have other directories and not that one. Otherwise a replica
may be added before its source exists: the command warns, and the replica waits.`,
		RunE: c.request(func(ctx context.Context, s *admin.Client, args []string) error {
			name, tree, err := parseTree(args[0], all)
			if err != nil {
				return err
			}
			request := api.Track{DirectoryName: name, From: from}
			if tree {
				return c.followTree(ctx, s, request)
			}

			// If a removed replica's copy is still kept here, the new replica needs no source. An error of this lookup is
			// ignored, because MirrorAdd below reports it too.
			kept, _ := s.RemovedReplicas(ctx, admin.Scope{DirectoryName: name})
			needsSource := len(kept) == 0
			onlyPoolNamed := !strings.Contains(args[0], "/")
			var warnings []prose.Text
			if onlyPoolNamed && needsSource {
				if warnings, err = c.checkRootSource(ctx, s, name); err != nil {
					return err
				}
			}

			d, err := api.MirrorAdd.Call(ctx, s, request)
			if fault.CodeOf(err) == fault.Exists {
				return explainNamesake(ctx, s, request, err)
			}
			if err != nil {
				return err
			}
			if !onlyPoolNamed && needsSource {
				warnings = sourceWarnings(ctx, s, name)
			}
			c.Warn(warnings...)
			return c.Show(d, func(t *term.Table) { directoryRows(t, d) })
		}),
	}
	cmd.Flags().StringVar(&from, "from", "", "the `site` to follow, if several have a directory of this name")
	cmd.Flags().BoolVar(&all, "all", false, "every directory there and below, also those that are created later")
	return cmd
}

// explainNamesake adds advice to the refusal of `mirror add`, if a primary directory here and an unrelated directory of a
// peer have the same name.
func explainNamesake(ctx context.Context, s *admin.Client, r api.Track, refusal error) error {
	if d, err := s.Resolve(ctx, r.DirectoryName); err != nil || d.Role != events.Master {
		return refusal
	}
	copies, _ := api.MirrorPeers.Call(ctx, s, r.DirectoryName) // after an error, the refusal just gets no advice
	for _, peer := range copies {
		if peer.Other && (r.From == "" || r.From == peer.Site) {
			return prose.Errorf("%w, and site %s has an unrelated directory of that name, so neither can follow the other. To keep both, free the name at one site: "+
				"stop the guests there, clone a new snapshot of each image into another directory, and remove the old images and their directory. Then add the replica there. "+
				"To follow that one instead, which turns the images here into conflict images: `%s`. To keep the one here, run that command there with this site's name",
				refusal, peer.Site, hints.FollowNamesake(r.DirectoryName, peer.Site))
		}
	}
	return refusal
}

// parseTree parses the argument POOL/DIR or POOL/DIR/... of a command. The result tree is true if all directories at
// and below that path are meant, because the text ends in "/..." or because all, the flag --all, is set.
func parseTree(text string, all bool) (name events.DirectoryName, tree bool, err error) {
	text, tree = api.CutTree(text)
	name, err = admin.ParseDirectory(text)
	return name, tree || all, err
}

// followTree carries out `mirror add` for a tree. It makes this site create a replica of each directory that its peers
// have at or below a path, including those that are created later. It prints a note if the tree matches nothing, if
// some of its directories are not followed, or if a peer did not answer.
func (c *cli) followTree(ctx context.Context, s *admin.Client, request api.Track) error {
	tree, err := api.MirrorFollow.Call(ctx, s, request)
	if err != nil {
		return err
	}
	available := hints.Command("mirror", "available", request.Pool)
	matchesNothing := tree.Copies == 0 && tree.Troubled == 0 && len(tree.Silent) == 0
	if matchesNothing {
		c.Infof("%s matches no directory of a peer yet; those created later are followed (`%s` lists what the peers have)", tree.Tree, available)
	}
	if tree.Troubled > 0 {
		c.Infof("in that tree but not followed: %d (`%s` says why)", tree.Troubled, available)
	}
	if len(tree.Silent) > 0 {
		c.Infof("not reached, and followed when it answers: site %s (`%s` says why)", strings.Join(tree.Silent, ", site "), available)
	}
	return c.Show(tree, func(t *term.Table) { treeRows(t, tree) })
}

// unfollowTree carries out `mirror remove` for the tree at and below a path. New directories in that tree no longer get
// replicas at this site, but the existing replicas stay.
func (c *cli) unfollowTree(ctx context.Context, s *admin.Client, at events.DirectoryName) error {
	tree, err := api.MirrorUnfollow.Call(ctx, s, at)
	if err != nil {
		return err
	}
	if tree.Copies > 0 {
		c.Infof("what is created there is no longer followed; the copies that are there follow on: `%s` removes one", hints.Command("mirror", "remove", "POOL/DIR"))
	}
	return c.Show(tree, func(t *term.Table) { treeRows(t, tree) })
}

func treeRows(t *term.Table, trees ...api.Tree) {
	t.Row("TREE", "FOLLOWED", "FROM", "COPIES")
	for _, tree := range trees {
		followed := "no"
		if tree.Followed {
			followed = "yes"
		}
		t.Row(tree.Tree, followed, tree.From, tree.Copies)
	}
}

func newMirrorAvailable(c *cli) *cobra.Command {
	return &cobra.Command{
		Use: "available POOL", Short: "List the directories of other sites, and the sites that follow them", Args: takes(1, 1),
		Long: `Lists the directories of a pool's peers: where each is primary, which sites have
a replica, and why this site has none. The list relies on the peers that answer.
A peer that does not answer is listed with the reason.`,
		RunE: c.request(named(admin.ParsePool, func(ctx context.Context, s *admin.Client, pool api.Pool, _ []string) error {
			found, err := api.MirrorAvailable.Call(ctx, s, api.PoolFilter{Pool: pool.Pool})
			if err != nil {
				return err
			}
			return c.Show(term.List(found.Directories), func(t *term.Table) {
				t.Row("DIRECTORY", "SITE", "FOLLOWED BY", "HERE")
				for _, d := range found.Directories {
					t.Row(d.Directory, d.Site, followersOf(d), localStateText(d))
				}
				if len(found.Trees) > 0 {
					t.Gap()
					treeRows(t, found.Trees...)
				}
			})
		})),
	}
}

func followersOf(d api.AvailableDirectory) string {
	if d.Error != "" {
		return ""
	}
	return cmp.Or(strings.Join(d.Followers, ", "), "no site")
}

// localStateText returns the cell of the column HERE in `mirror available`, which says whether this site follows a
// peer's directory, or why not. If d has an error, it describes a peer that did not answer, and not a directory.
func localStateText(d api.AvailableDirectory) prose.Text {
	switch {
	case d.Error != "":
		return "its directories are not known: " + d.Error
	case d.Followed:
		return "followed"
	}
	return "not followed: " + d.Reason
}

func newMirrorStatus(c *cli) *cobra.Command {
	return &cobra.Command{
		Use: "status [POOL[/DIR]]", Short: "Show each directory's primary, and how far replicas lag", Args: takes(0, 1),
		Long: `Status shows each directory as this site sees it, in one of these states:

  ready         a primary that takes writes; JSON calls this state stopped
  syncing       the first copy is on its way
  replaying     a replica that follows its primary
  resync        a replica that is being made equal to its primary again
  stopped       a replica that is starting, or whose pool is not mirrored
  paused        a replica that stands still until it is resumed; in JSON: stopped, and paused
  ended         its primary has removed the directory; in JSON: stopped, and ended or ending
  waiting       in the queue of first syncs; in JSON: stopped or resync, and place_in_line
  stalled       the primary is dead, frozen or unreachable, or no node here serves the directory
  disconnected  its primary does not keep what it needs any more: resync it
  split_brain   both sites took writes: resync the one whose writes you give up
  error         the column ERROR says what is wrong; Tidemark keeps trying

A primary can also be full, failed, fenced or no_quorum, and then takes no writes.
A synchronous primary also shows one of: synchronous, waiting (flushes wait for
another site) or degraded (flushes are answered without another site).

BEHIND has the entries and bytes that this copy lacks, as of its last contact with the
primary. SECONDS is the time since this copy was last up to date, which keeps growing
while there is no contact. At a primary both describe its worst replica, and are 0
while all replicas keep up. A first sync or a resync shows what is copied, how fast,
and how long the rest takes.`,
		RunE: c.request(func(ctx context.Context, s *admin.Client, args []string) error {
			states, err := s.MirrorStates(ctx, args)
			if err != nil {
				return err
			}
			for i, m := range states {
				states[i].Lag = m.ShownLag()
			}
			c.noteKept(ctx, s)
			if !c.JSON() {
				c.omitSharedWrites(ctx, s, states)
			}
			if s.FromLog() {
				c.Infof("the policy service does not answer: which directories there are was read from the log")
			}
			return c.Show(term.List(states), func(t *term.Table) { mirrorRows(t, states) })
		}),
	}
}

// stateRows prints the table of `mirror status`, with a row for each directory. Below it come the progress of each
// running sync, and the details of each split brain.
func stateRows(t *term.Table, states []overview.Mirror) {
	t.Row("DIRECTORY", "ROLE", "PRIMARY", "STATE", "POSITION", "BEHIND", "SECONDS", "NODES", "ERROR")
	for _, m := range states {
		t.Row(m.Directory, m.Role, m.ShownPrimary(), m.ShownState(), m.Position,
			overview.LagText(m.Lag), quantity.Seconds(m.Lag.Seconds), len(m.Nodes), remark(m))
	}
	for _, m := range states {
		if m.Progress != nil {
			t.Gap()
			t.Row(m.Directory + ": copied " + overview.ProgressText(m.Progress))
		}
		if m.Split != nil {
			splitRows(t, m.Directory, m.Split)
		}
	}
}

// remark returns the error or description to show next to a directory's state.
func remark(m overview.Mirror) prose.Text {
	if m.Role == events.Master { // a primary's description only repeats its state
		return cmp.Or(m.Error, prose.Plain(m.SynchronyRemark()), prose.Plain(m.ReplicaRemark()))
	}
	return cmp.Or(m.Error, m.Description)
}

func yesNo(b bool) string {
	if b {
		return "yes"
	}
	return "no"
}

func newMirrorSet(c *cli) *cobra.Command {
	var retain flagvalue.Retention
	cmd := &cobra.Command{
		Use: "set POOL/DIR", Short: "Change how a directory is mirrored", Args: takes(1, 1), Long: retainHelp + "\n\n" + alsoNewHelp,
	}
	flagvalue.DurationVar(cmd.Flags(), new(time.Duration), "delay", 0, "make the replica lag its primary by this much; 0s: no delay")
	flagvalue.DurationVar(cmd.Flags(), new(time.Duration), "target-rpo", 0, "raise an alarm when the replica lags by more than this; 0s: never")
	cmd.Flags().Var(new(flagvalue.Rate), "limit", "bytes per second that the replica may fetch, in a sync and from the journal, like 10MiB; 0: no bound")
	cmd.Flags().Bool("auto-resync", false, "resync automatically if the source has trimmed entries that the replica needs, and the replica has no changes of its own")
	flagvalue.DurationVar(cmd.Flags(), new(time.Duration), "keep-removed", 0, "how long an image that was removed at the primary can be restored here, like 7d; 0s: not at all")
	cmd.Flags().Var(&retain, "retain", "how long the replica keeps its own past, whatever the primary does, like 7d; 0 or off: discard it")
	alsoNew := cmd.Flags().Bool("also-new", false, "with a tree: also give these settings to each directory that this site gets there later")
	synchronous := newSynchronousFlags(cmd)
	cmd.RunE = c.requestDirectory(func(ctx context.Context, s *admin.Client, name events.DirectoryName) error {
		if *alsoNew && c.member == nil { // the argument names a single directory, not a tree
			return fault.New(fault.Usage, "--also-new is for a pool or a tree: write %s", prose.Words(api.TreeName(name)))
		}
		request := requestedSettings(cmd.Flags(), name)
		d, err := c.mirrorSet(ctx, s, request, synchronous)
		if err != nil {
			return err
		}
		changesEither := request.Delay != nil || request.AutoResync != nil
		if d.Delay > 0 && d.AutoResync && changesEither {
			c.Warn("an automatic resync ignores the delay, and copies any mistake at the primary: to decide yourself, set --auto-resync=false")
		}
		if retain.Duration > 0 {
			c.awaitRetention(ctx, s, d)
		}
		return c.showDirmap(ctx, s, d)
	})
	return cmd
}

// requestedSettings returns the request that changes the replica settings of a directory as the flags of `mirror set`
// say. A setting whose flag was not given stays nil in the request.
func requestedSettings(flags *pflag.FlagSet, name events.DirectoryName) api.MirrorSettings {
	r := api.MirrorSettings{DirectoryName: name}
	durations := map[string]**time.Duration{"delay": &r.Delay, "target-rpo": &r.TargetRPO, "keep-removed": &r.KeepRemoved}
	flags.Visit(func(f *pflag.Flag) {
		switch value := f.Value.(type) { // only --limit is a Rate, and only --retain a Retention
		case *flagvalue.Rate:
			r.Limit = (*uint64)(value)
		case *flagvalue.Retention:
			r.Retain = (*time.Duration)(&value.Duration)
		case *flagvalue.Duration:
			if setting := durations[f.Name]; setting != nil {
				*setting = (*time.Duration)(value)
			}
		}
		if f.Name == "auto-resync" {
			r.AutoResync = new(f.Value.String() == "true")
		}
	})
	return r
}

// mirrorSet applies the flags of `mirror set`, and returns the directory. r has the settings of a replica. synchronous
// has the flags --synchronous and --when-away, which need a separate request. That request may be refused, so it is
// sent after r has been validated and before r is sent. A refusal then changes nothing.
func (c *cli) mirrorSet(ctx context.Context, s *admin.Client, r api.MirrorSettings, synchronous *synchronousFlags) (api.Directory, error) {
	noReplicaSettings := r == api.MirrorSettings{DirectoryName: r.DirectoryName}
	if synchronous.given() && noReplicaSettings {
		return synchronous.set(ctx, c, s, r.DirectoryName)
	}
	if err := checkSettings(r); err != nil {
		return api.Directory{}, err
	}
	if synchronous.given() {
		if _, err := synchronous.set(ctx, c, s, r.DirectoryName); err != nil {
			return api.Directory{}, err
		}
	}
	return api.MirrorSet.Call(ctx, s, r)
}

// checkSettings returns a usage error if the request of `mirror set` sets nothing, or has a duration that is out of
// range.
func checkSettings(r api.MirrorSettings) error {
	if r == (api.MirrorSettings{DirectoryName: r.DirectoryName}) {
		return fault.New(fault.Usage, "nothing is to be set: give --synchronous, --delay, --target-rpo, --limit, --auto-resync, --keep-removed or --retain")
	}
	durations := map[string]*time.Duration{"delay": r.Delay, "target-rpo": r.TargetRPO, "keep-removed": r.KeepRemoved, "retain": r.Retain}
	for flag, d := range durations {
		if d != nil && (*d < 0 || *d > api.SettingMax) {
			return fault.New(fault.Usage, "--%s %s: it is from 0s to %s", flag, *d, api.SettingMax)
		}
	}
	return nil
}

// settingText formats seconds as the flags accept them. It returns "" for zero, which means unset.
func settingText(s float64) string {
	if s == 0 {
		return ""
	}
	return time.Duration(s * float64(time.Second)).String()
}

func limitRateText(f api.Following) string {
	if f.Limit == 0 {
		return ""
	}
	return quantity.Size(f.Limit) + "/s"
}

// synchronousFlags are the flags of `mirror set` that apply to a primary.
type synchronousFlags struct {
	cmd      *cobra.Command
	on       bool
	whenAway string
}

func newSynchronousFlags(cmd *cobra.Command) *synchronousFlags {
	f := &synchronousFlags{cmd: cmd}
	cmd.Flags().BoolVar(&f.on, "synchronous", false, "at the primary: answer a flush only when a replica at another site has it safe; =false ends that")
	cmd.Flags().StringVar(&f.whenAway, "when-away", "", "what synchronous flushes do while no other site confirms: wait (default), or degrade and be answered locally")
	return f
}

func (f *synchronousFlags) given() bool {
	return f.cmd.Flags().Changed("synchronous") || f.cmd.Flags().Changed("when-away")
}

// set stores the flags --synchronous and --when-away, which decide whether a primary's flushes wait for a replica at
// another site, and returns the directory. If the directory is primary here, set waits until its host has applied them.
func (f *synchronousFlags) set(ctx context.Context, c *cli, s *admin.Client, name events.DirectoryName) (api.Directory, error) {
	r := api.JournalSetRequest{DirectoryName: name, WhenAway: events.WhenAway(f.whenAway)}
	if f.cmd.Flags().Changed("synchronous") {
		r.Synchronous = &f.on
	}
	if f.cmd.Flags().Changed("when-away") && f.whenAway == "" {
		return api.Directory{}, fault.New(fault.Usage, "--when-away is empty: say wait or degrade")
	}
	if err := r.Check(); err != nil {
		return api.Directory{}, err
	}
	if err := api.JournalSet.Do(ctx, s, r); err != nil {
		return api.Directory{}, err
	}

	d, err := s.Resolve(ctx, name)
	switch {
	case err != nil:
	case d.Role == events.Master:
		c.awaitSynchrony(ctx, s, d)
	case d.WhenAway != "":
		c.Infof("%s is a replica here: this counts once it is promoted; to protect it now, set it at its primary", d.Name)
	}
	return d, err
}

// awaitSynchrony waits until the host of the primary d has applied the settings of `mirror set --synchronous`, by which
// flushes wait for a replica at another site. It prints a note if the directory is not synchronous yet, or if the wait
// fails.
func (c *cli) awaitSynchrony(ctx context.Context, s *admin.Client, d api.Directory) {
	var m overview.Mirror
	err := s.Retry().Do(ctx, func(ctx context.Context) error {
		status, err := api.DirectoryStatus.Call(ctx, s.HostOnce(d), api.Nothing{})
		m = overview.MirrorOf(d, status)
		var inForce api.Synchrony
		if status.Synchronous != nil {
			inForce = *status.Synchronous
		}
		applied := inForce.WhenAway == d.WhenAway && !inForce.Starting
		if err == nil && !applied {
			err = fault.New(fault.NotReady, "its primary has not applied it yet")
		}
		return err
	})
	if remark := m.SynchronyRemark(); remark != "" {
		c.Infof("%s is not synchronous yet: %s", d.Name, remark)
	} else if err != nil {
		c.Infof("the setting is kept, and not known to be in force yet: %v", err)
	}
}

func newMirrorPause(c *cli) *cobra.Command {
	return &cobra.Command{
		Use: "pause POOL/DIR", Short: "Pause this site's replica of a directory", Args: takes(1, 1),
		RunE: c.requestDirectory(c.setPaused(true)),
	}
}

func newMirrorResume(c *cli) *cobra.Command {
	return &cobra.Command{
		Use: "resume POOL/DIR", Short: "Resume a paused replica", Args: takes(1, 1),
		RunE: c.requestDirectory(c.setPaused(false)),
	}
}

// setPaused returns a command function that pauses or resumes a replica.
func (c *cli) setPaused(paused bool) func(context.Context, *admin.Client, events.DirectoryName) error {
	return func(ctx context.Context, s *admin.Client, name events.DirectoryName) error {
		d, err := api.MirrorSet.Call(ctx, s, api.MirrorSettings{DirectoryName: name, Paused: &paused})
		if err != nil {
			return err
		}
		return c.showDirmap(ctx, s, d)
	}
}

func newMirrorVerify(c *cli) *cobra.Command {
	var repair bool
	cmd := &cobra.Command{
		Use: "verify POOL/DIR", Short: "Compare a replica with its source while both are in use", Args: takes(1, 1),
		Long: `Compares a replica with its source by digests, while writes and replication continue.
It is the comparison that a scrub makes, but both sides read their data, and names,
sizes, snapshots and metadata are compared too. Each side reads what it stores once,
however many snapshots and clones show it. A block that differs is listed for the
oldest snapshot that shows it. What is removed meanwhile is left out.

Differences are listed with the side that its checksums show to be damaged, and
the exit code is then 1. --repair repairs that side from the other. Where the
checksums cannot tell, the replica takes the source's blocks.

--timeout limits the time without a progress report, not the total time. A
replica with 'mirror set --delay' takes at least that delay. 'mirror set
--limit' applies to the bytes that the replica reads. It waits a minute for a
source that does not answer; a --timeout other than the default can shorten that.`,
		RunE: c.action(func(ctx context.Context, args []string) error {
			name, err := admin.ParseDirectory(args[0])
			if err != nil {
				return err
			}
			host := c.withProgress(name, "verifying "+name.String())
			request := api.VerifyRequest{Repair: repair}
			// Only a --timeout other than the default shortens the wait for a silent source. Otherwise a restart of the
			// source could end hours of work.
			if c.timeout != defaultTimeout {
				request.SilenceSeconds = c.timeout.Seconds()
			}
			v, err := api.MirrorVerify.Call(ctx, host, request)
			if err != nil {
				return err
			}
			if err := c.Show(v, func(t *term.Table) { verifiedRows(t, v) }); err != nil {
				return err
			}
			return verifiedError(name.String(), v)
		}),
	}
	cmd.Flags().BoolVar(&repair, "repair", false, "repair the damaged side from the other")
	return cmd
}

// verifiedError returns an error if `mirror verify` has found differences between a replica and its source that it has
// not repaired. The error suggests a repair, and also a resync unless the source itself is damaged.
func verifiedError(directory string, v api.Verified) error {
	left := v.MismatchesTotal - v.Repaired
	if left == 0 {
		return nil
	}
	rest := prose.Sprintf(", `%s` the rest", hints.Command("mirror", "resync", directory))
	damagedAtSource := func(m api.Mismatch) bool {
		return !m.Repaired && (m.Damaged == api.DamagedSource || m.Damaged == api.DamagedBoth)
	}
	if slices.ContainsFunc(v.Mismatches, damagedAtSource) {
		rest = ". The source is damaged, so do not resync from it"
	}
	undecided := func(m api.Mismatch) bool { return !m.Repaired && m.Damaged == api.DamagedUnknown && m.Blocks > 0 }
	if slices.ContainsFunc(v.Mismatches, undecided) {
		rest += prose.Sprintf(". Where no checksum tells which side is right, a repair takes the source's: see `%s` first", hints.Command("status"))
	}
	return fault.New(fault.Corrupt, "%s%d of %d differences to the source are left; `%s` repairs what it can%s",
		prose.Subject(directory), left, v.MismatchesTotal, hints.Command("mirror", "verify", "--repair", directory), rest)
}

func damagedText(side api.DamagedSide) string {
	switch side {
	case api.DamagedReplica:
		return "this replica"
	case api.DamagedSource:
		return "the source"
	case api.DamagedBoth:
		return "both"
	default:
		return "unknown"
	}
}

// verifiedRows prints the result of `mirror verify`: the ranges in which a replica differs from its source, and a
// summary.
func verifiedRows(t *term.Table, v api.Verified) {
	if len(v.Mismatches) > 0 {
		t.Row("IMAGE", "OBJECT", "OFFSET", "LENGTH", "BLOCKS", "REPAIRED", "DAMAGED", "DETAIL")
	}
	for _, m := range v.Mismatches {
		image := m.Image
		if m.Snapshot != "" {
			image += "@" + m.Snapshot
		}
		t.Row(image, m.Object, m.Offset, m.Length, m.Blocks, m.Repaired, damagedText(m.Damaged), m.Detail)
	}
	if more := v.MismatchesTotal - uint64(len(v.Mismatches)); more > 0 {
		t.Row(fmt.Sprintf("and %d more", more))
	}
	if len(v.Mismatches) > 0 {
		t.Gap()
	}
	images := quantity.Count(v.Images, "image", "images")
	snapshots := quantity.Count(v.Snapshots, "snapshot", "snapshots")
	objects := quantity.Count(v.Objects, "object", "objects")
	t.Row(fmt.Sprintf("compared at %v: %s, %s, %s, %s in %.1fs; %d differed, %d repaired",
		v.Position, images, snapshots, objects, quantity.Size(v.Bytes), v.Seconds, v.MismatchesTotal, v.Repaired))
}
