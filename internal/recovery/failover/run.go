package failover

import (
	"cmp"
	"context"
	"slices"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"tidemark/events"
	"tidemark/internal/admin"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/lists"
	"tidemark/internal/base/prose"
	"tidemark/internal/base/redact"
	"tidemark/internal/base/wait"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/hints"
)

const (
	// switchesMax bounds the directories between their demotion and their promotion. They share the sites' disks and
	// policy services, so each further one lengthens the pause of all.
	switchesMax = 4
	// roundInterval is the pause after a round that had nothing to do.
	roundInterval = 200 * time.Millisecond
	// forcedPeerTimeout is how long a forced move waits for a sign of the other sites.
	forcedPeerTimeout = time.Second
	// forcedLoginTimeout is added for an ssh login.
	forcedLoginTimeout = 5 * time.Second
	// attemptsMax is how often a directory's request may be refused. Another move may have been faster.
	attemptsMax = 3
	// promotingTimeouts is for how many of the move's timeouts a promotion counts as progress. A site shows no steps of a
	// promotion, which syncs dozens of times. And the other site is demoted by then, so giving up helps no guest.
	promotingTimeouts = 4
)

// Config describes a move.
type Config struct {
	Goal
	// Here is the site that is to become primary.
	Here *admin.Client
	// From, if set, must be a peer of the pool. The move closes it.
	From *admin.Client
	// Find returns unconnected clients that may lead to a peer with an operator's key. The move closes them.
	Find func(api.Peer) []*admin.Client
	// Timeout is how long the move goes on without progress. OperatorTimeout replaces it after a call of Ask.
	Timeout, OperatorTimeout time.Duration
	// Progress is told how many directories have passed a stage. Ask passes on commands for a site without a client.
	// They are never called concurrently.
	Progress func(stage string, done, total int)
	Ask      func(site string, commands []prose.Text)
}

// Move makes a site the primary of a scope. Call [Move.Check], and then [Move.Run].
type Move struct {
	Config

	siteUUID  string
	peers     []*peer
	theirs    []listing // by peer
	available api.Available
	view      view
	tasks     []*task // of the view's pairs
	byPath    map[string]*task
	carries   []admin.Carry
	notes     Remarks
	kept      []api.Directory // the removed replicas whose copies a forced move leaves out

	switching bool // every directory has been ready
	asked     map[string]bool
}

// task is what a move has seen of one directory, and done to it.
type task struct {
	*pair
	decision

	// from is the peer from which the move takes the directory, once it is ready for that.
	from *peer

	blockedRounds int
	wasReady      bool
	moves         bool // it has not been primary here all along
	sent          Step // the last step whose requests have succeeded
	attempts      int
	err           error // of the last attempt
	demoted       bool  // perhaps, and the other site has not been seen as primary since
	rolledBack    bool
	lost          *admin.Loss
	assessed      *admin.Loss       // what the plan expects a resync to give up
	others        admin.OtherCopies // that a forced promotion passes over
	// askedPeers is set if others.Better rests on the answers of all peers.
	askedPeers bool
	tight      bool                // the plan has found that its old and its new copy do not fit side by side
	expected   []api.ClientSummary // the gateways that used it at the other site

	lastPromoted events.Position // of this site, before the move; zero if that is not known
	unshared     *api.Split      // its sides without the writes that both have, or nil
	// forcedOver is the site over which `mirror promote --force` has promoted it, unless that site has followed since.
	forcedOver string

	// The most that it has reached: only more than that is progress.
	steps    []Step
	copied   uint64
	leastLag uint64
	// leastUnsent is the same for the lag that has not arrived. Over a shared link, one message can take minutes.
	leastUnsent uint64
	// promotingSince is when the move first saw this site promote it.
	promotingSince time.Time
}

func (t *task) failed() bool { return t.step != Done && t.attempts >= attemptsMax }

// blocked reports whether two rounds in a row have seen an obstacle. A single round can see a state that never existed.
func (t *task) blocked() bool { return t.step == Blocked && t.blockedRounds > 1 }

// ended reports whether the move has nothing more to do or to wait for.
func (t *task) ended() bool {
	blockedForGood := t.blocked() && !t.passing
	return t.step == Done || t.step == Skip || t.failed() || blockedForGood
}

// New finds the sites of a move. The caller must close it.
func New(ctx context.Context, cfg Config) (*Move, error) {
	m := &Move{Config: cfg, byPath: map[string]*task{}, asked: map[string]bool{}}
	ctx, cancel := context.WithTimeout(ctx, m.Timeout)
	defer cancel()
	site, err := api.SiteInfo.Call(ctx, m.Here, api.Nothing{})
	if err != nil {
		return nil, err
	}
	all, err := api.PeerList.Call(ctx, m.Here, api.Pool{Pool: m.Scope.Pool})
	if err != nil {
		return nil, err
	}

	m.site = site.Name
	m.siteNumber = site.Number
	m.siteUUID = site.UUID
	for _, p := range all {
		if p.URL != "" && !p.SameSite {
			m.peers = append(m.peers, &peer{Peer: p})
		}
	}
	keepsPeer := slices.ContainsFunc(m.peers, func(p *peer) bool { return p.Site == m.Keep })

	switch {
	case m.peers == nil && m.Force: // the lost site may have been removed as a peer
		m.peers = []*peer{{Site: "?"}}
		return m, nil
	case m.peers == nil:
		return nil, fault.New(fault.NotReady, "site %s follows no other site in pool %s (`%s`): a site that is to become primary needs a token of the present one",
			m.site, m.Scope.Pool, hints.Command("mirror", "peer", "list", m.Scope.Pool))
	case m.Discard && m.Keep == m.site:
		return nil, fault.New(fault.Usage, "--discard gives up the history of this site, and --keep %s keeps it", m.site)
	case m.Keep != "" && m.Keep != m.site && !keepsPeer:
		return nil, fault.New(fault.Usage, "--keep %.100q: that is neither this site (%s) nor a peer of pool %s", m.Keep, m.site, m.Scope.Pool)
	}
	return m, m.connect(ctx)
}

// withPeerTimeout returns the context for a request to another site. In a forced move, the context ends after
// forcedPeerTimeout, so that the move does not wait for a dead site.
func (m *Move) withPeerTimeout(ctx context.Context) (context.Context, context.CancelFunc) {
	if m.Force {
		return context.WithTimeout(ctx, forcedPeerTimeout)
	}
	return context.WithCancel(ctx)
}

// identify asks which site the client c is connected to. If that fails, c is closed. Connecting cannot be cancelled, so
// the request runs in a goroutine. After a timeout, that goroutine may close c later than identify returns.
func (m *Move) identify(ctx context.Context, c *admin.Client) (api.Site, error) {
	timeout := m.Timeout
	if m.Force {
		timeout = forcedPeerTimeout
	}
	if c.UsesSSH() {
		timeout += forcedLoginTimeout
	}
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()

	var site api.Site
	answered := make(chan error)
	go func() {
		var err error
		site, err = api.SiteInfo.Call(ctx, c, api.Nothing{})
		select {
		case answered <- err:
		case <-ctx.Done():
			err = ctx.Err()
		}
		if err != nil {
			c.Close()
		}
	}()
	select {
	case err := <-answered:
		return site, err
	case <-ctx.Done():
		return api.Site{}, fault.New(fault.Timeout, "no answer from %s", redact.URL(c.URL()))
	}
}

// connect finds an operator's connection (a client) to each peer. It tries m.From and then the candidates from m.Find,
// and keeps the first that leads to the peer's site. A peer for which there is none stays without a client.
func (m *Move) connect(ctx context.Context) error {
	if m.From != nil {
		site, err := m.identify(ctx, m.From)
		p, found := lists.Find(m.peers, func(p *peer) bool { return p.Peer.Peer == site.UUID })
		switch {
		case found:
			p.client = m.From
		case err == nil:
			m.From.Close()
			return fault.New(fault.Usage, "--from-context leads to site %s (%s), which site %s does not follow in pool %s",
				site.Name, site.UUID, m.site, m.Scope.Pool)
		case !m.Force:
			return err
		}
	}

	for _, p := range m.peers {
		for _, c := range m.Find(p.Peer) {
			if p.client != nil {
				break
			}
			site, err := m.identify(ctx, c)
			switch {
			case site.UUID == p.Peer.Peer:
				p.client = c
			case err == nil: // it leads to another site
				c.Close()
			case !m.Force:
				m.notes.Add("", prose.Of(err))
			}
		}
		if p.client == nil {
			continue
		}

		// Note the addresses of the peer's other peers. A gateway that one of those sites refuses can still come here. If
		// the request fails, such a gateway counts as an obstacle.
		asking, cancel := m.withPeerTimeout(ctx)
		theirs, _ := api.PeerList.Call(asking, p.client, api.Pool{Pool: p.scopeOf(m.Scope).Pool})
		cancel()
		for _, other := range theirs {
			if other.Peer != m.siteUUID {
				p.others += other.URL + ","
			}
		}
	}
	return nil
}

// Close closes the connections to the other sites.
func (m *Move) Close() {
	for _, p := range m.peers {
		if p.client != nil {
			p.client.Close()
		}
	}
}

// requestTimeout returns the timeout of one request. It is half of the move's timeout, which leaves time to repeat a
// request that was not answered.
func (m *Move) requestTimeout() time.Duration { return m.Timeout / 2 }

// look reads the state of all sites, and decides each directory's next step. It reports whether any directory has made
// progress since the last look.
func (m *Move) look(ctx context.Context) (progress bool, err error) {
	if err := m.observe(ctx); err != nil {
		return false, err
	}
	// The decisions depend on two facts about the whole scope: whether this fail-back has ever seen the other site
	// promoted over this one, and whether guests may use this site's side of a split brain.
	m.comesBack = m.comesBack || (m.Back && slices.ContainsFunc(m.view.pairs, promotedOver))
	m.usedHere = slices.ContainsFunc(m.view.pairs, func(p *pair) bool { return !m.Omits(p.name) && p.splitIsUsedHere() })
	// While the plan is being made, choose the running resyncs that --discard cancels to free space.
	if m.Discard && m.announced == nil {
		m.abandoned = crowdingResyncs(m.view.pairs)
	}

	var tasks []*task
	for _, p := range m.view.pairs {
		t := cmp.Or(m.byPath[p.name.Path], &task{})
		m.byPath[p.name.Path] = t
		tasks = append(tasks, t)
		contested := p.there.takesWrites() && p.there.open() && !unrelated(&p.here, &p.there)
		if t.from != nil && p.here.takesWrites() && !contested { // it has moved here, so keep comparing it with the site that it came from
			p.peer = t.from
			p.there = p.copies[t.from]
		}
		if t.update(p, m.decide(p)) {
			progress = true
		}
		if t.promotionGoesOn(time.Now(), promotingTimeouts*m.Timeout) {
			progress = true
		}
	}
	for _, t := range m.tasks { // keep the directories that are missing only because their site does not answer
		if m.view.silent != "" && !t.here.exists() && !slices.Contains(tasks, t) {
			tasks = append(tasks, t)
		}
	}
	m.tasks = tasks
	m.groupOverrules()
	return progress, nil
}

// update stores a directory's newly observed state p and the decision d about it. It reports whether the directory has
// made progress, which restarts the move's timeout.
func (t *task) update(p *pair, d decision) (progress bool) {
	switched := t.demoted || t.sent == Promote || t.sent == Switch || t.step == Done
	if d.passing && p.here.takesWrites() && switched { // the other site went silent after the switch
		d = decision{step: Done}
	}
	// Filling the standbys counts as progress.
	progress = t.pair != nil && p.standbys.copied > t.standbys.copied

	t.pair = p
	t.decision = d
	if p.there.primary() {
		t.demoted = false
	}
	if d.step == Blocked {
		t.blockedRounds++
	} else {
		t.blockedRounds = 0
	}
	mustMove := !p.here.takesWrites() || d.step == Yield || d.step == Overrule
	if d.step != Skip && mustMove {
		t.moves = true
	}
	if d.step == Switch || (t.from == nil && (d.step == Promote || d.step == Overrule)) {
		t.from = p.peer
	}
	if d.step == Switch {
		t.wasReady = true
		t.expected = p.there.gateways()
	}

	// Progress is a new step, more copied data, or less lag than ever before.
	if !slices.Contains(t.steps, d.step) {
		t.steps = append(t.steps, d.step)
		progress = true
	}
	s := &p.here.status
	if s.Progress != nil && s.Progress.Bytes+s.Progress.Objects != t.copied {
		t.copied = s.Progress.Bytes + s.Progress.Objects
		progress = true
		t.leastLag = 0
		t.leastUnsent = 0
	}
	if d.step == Wait || d.step == Promote {
		unsent := s.Lag.Bytes - min(s.Arrived, s.Lag.Bytes)
		lessLag := lower(&t.leastLag, s.Lag.Bytes)
		lessUnsent := lower(&t.leastUnsent, unsent)
		progress = progress || lessLag || lessUnsent
	}
	return progress
}

// promotionGoesOn reports whether this site is promoting the directory without an error, and for less than limit.
func (t *task) promotionGoesOn(now time.Time, limit time.Duration) bool {
	if !t.here.Promoting || t.here.Error != "" {
		return false
	}
	if t.promotingSince.IsZero() {
		t.promotingSince = now
	}
	return now.Sub(t.promotingSince) < limit
}

// lower stores bytes in *least and returns true if bytes is less than the least value so far. A *least of zero means
// that there is no value yet, and a bytes of zero is ignored.
func lower(least *uint64, bytes uint64) bool {
	if bytes == 0 || (*least != 0 && bytes >= *least) {
		return false
	}
	*least = bytes
	return true
}

func (m *Move) count(match func(*task) bool) int { return lists.Count(m.tasks, match) }

// at returns the directories whose next step is one of steps, without those that have failed.
func (m *Move) at(steps ...Step) []*task {
	return slices.DeleteFunc(slices.Clone(m.tasks), func(t *task) bool { return t.failed() || !slices.Contains(steps, t.step) })
}

// Run carries the move out, and returns the state in which it has left each directory, even with an error. If
// [Move.Check] has found obstacles, Run promotes only the directories that are already demoted, because their guests
// are waiting. When ctx ends, it completes the switches that have begun.
func (m *Move) Run(ctx context.Context) (Report, error) {
	err := m.rounds(ctx, (*task).ended)
	if err == nil {
		m.settle(ctx)
	}
	return m.finish(ctx, err)
}

// rounds repeatedly sends the requests for the directories' next steps and looks at the sites again, until reached is
// true for every directory. It fails if nothing makes progress for the timeout. Unless the move is forced, it also
// fails if a directory meets an obstacle before the switching has begun.
func (m *Move) rounds(ctx context.Context, reached func(*task) bool) (err error) {
	if !m.Force && m.count((*task).blocked) > 0 {
		m.perform(ctx, m.at(Promote), admin.ConcurrentCallsMax)
		return m.obstacle()
	}
	gaveUp := func(t *task) bool { return t.ended() && t.step != Done && t.step != Skip }

	for lastProgress := time.Now(); ; {
		acted := false
		if err == nil { // otherwise the last look has failed, and the tasks are outdated
			if m.count(reached) == len(m.tasks) {
				m.showProgress()
				return nil
			}
			if !m.Force && !m.switching && m.count(gaveUp) > 0 {
				return m.obstacle()
			}
			acted = m.act(ctx)
		}
		if ctx.Err() != nil || (!acted && !wait.Sleep(ctx, roundInterval)) {
			return ctx.Err()
		}

		var progress bool
		progress, err = m.look(ctx)
		if progress || acted {
			lastProgress = time.Now()
		}
		timeout := m.Timeout
		if len(m.asked) > 0 { // the operator was asked to run commands at another site
			timeout = max(timeout, m.OperatorTimeout)
		}
		if time.Since(lastProgress) > timeout {
			return fault.New(fault.Timeout, "no progress for %s: %w", timeout, cmp.Or(err, m.obstacle(), context.DeadlineExceeded))
		}
	}
}

// act sends the requests for the directories' next steps, the most urgent first: promotions, then preparations such as
// resyncs, and then switches of the primary. Switches begin only when every directory has been ready for its switch. It
// reports whether a directory has got further.
func (m *Move) act(ctx context.Context) (acted bool) {
	m.switching = m.switching || m.Force || m.count((*task).prepared) == len(m.tasks)
	m.showProgress()
	acted = m.perform(ctx, m.at(Promote, Force), admin.ConcurrentCallsMax)
	preparations := append(m.at(Add, Yield, Overrule), m.dueResyncs()...)
	acted = m.perform(ctx, preparations, admin.ConcurrentCallsMax) || acted
	m.askOperator()
	if m.switching && len(m.at(Promote)) == 0 { // while a demoted directory awaits promotion, demote no more: they could fail too
		direct := slices.DeleteFunc(m.at(Switch), func(t *task) bool { return t.peer.client == nil })
		acted = m.perform(ctx, direct, switchesMax) || acted
	}
	return acted
}

// prepared reports whether the directory is ready for the switching to begin, so that the other directories need not
// wait for it. Busy replicas may never all have a small lag at the same moment, so it is enough that each replica has
// had a small lag once.
func (t *task) prepared() bool {
	caughtUpOnce := t.step == Wait && t.wasReady
	return t.step == Done || t.step == Skip || t.step == Switch || caughtUpOnce
}

func (m *Move) showProgress() {
	stage := "catching up"
	passed := (*task).prepared
	if m.switching {
		stage = "promoting"
		passed = func(t *task) bool { return t.step == Done }
	}
	if total := m.count(func(t *task) bool { return t.moves }); total > 0 {
		m.Progress(stage, m.count(func(t *task) bool { return t.moves && passed(t) }), total)
	}
}

// perform takes the next step of each of the given directories, with at most concurrent steps at a time. It begins no
// further step once a site has stopped answering, or once a switch has demoted a directory and failed to promote it. It
// reports whether any directory has got further.
func (m *Move) perform(ctx context.Context, tasks []*task, concurrent int) (acted bool) {
	var mu sync.Mutex
	group, begin := errgroup.WithContext(ctx)
	group.SetLimit(concurrent)
	for _, t := range tasks {
		group.Go(func() error {
			if err := begin.Err(); err != nil {
				return err
			}
			taken, err := m.take(context.WithoutCancel(ctx), t)
			mu.Lock()
			defer mu.Unlock()
			acted = t.record(taken, err) || acted
			m.showProgress()
			siteIsSilent := unanswered(err) && !m.Force
			leftDemoted := t.step == Switch && t.demoted
			if siteIsSilent || leftDemoted {
				return err // the error keeps further steps from beginning
			}
			return nil
		})
	}
	_ = group.Wait() // each task has its error
	return acted
}

// unanswered reports whether a request has failed without a definite answer, so that it may or may not have taken
// effect.
func unanswered(err error) bool {
	return slices.Contains([]fault.Code{fault.Timeout, fault.NoQuorum, fault.Internal}, fault.CodeOf(err))
}

// record notes the outcome of a directory's step. taken is false if the step itself was not carried out. record returns
// true if the step has succeeded and differs from the last successful step.
//
// A refusal, which is any error but an [unanswered] request, counts as a failed attempt. After attemptsMax of those the
// move gives the directory up. Refusals are not counted if the step is Promote, or while a promotion is under way here.
func (t *task) record(taken bool, err error) (progress bool) {
	t.err = err
	refused := err != nil && !unanswered(err)
	switch {
	case t.rolledBack: // do not try again: the guests have already paused once for a switch that failed
		t.attempts = attemptsMax
	case refused && t.step != Promote && !t.here.Promoting:
		t.attempts++
	case err == nil && taken:
		progress = t.sent != t.step
		t.sent = t.step
		t.attempts = 0
		if t.step == Switch || t.step == Promote || t.step == Force {
			t.step = Done
		}
	}
	return progress
}

// askOperator asks the operator to run the commands that are needed at the sites to which the move has no access (no
// client). The commands are demotions and resyncs. It asks only once for each directory.
func (m *Move) askOperator() {
	for _, p := range m.peers {
		if p.client != nil {
			continue
		}
		var commands []prose.Text
		// One command may demote the whole scope only if every primary there is ready to move. Otherwise, it would also
		// demote directories that are to stay or are not ready.
		whole := len(m.asked) == 0 && m.count(func(t *task) bool { return t.there.primary() && !t.wasReady }) == 0
		for _, t := range m.tasks {
			var command prose.Text
			switch {
			case t.peer != p || m.asked[t.name.Path]:
				continue
			case t.step == Overrule && t.sent == Overrule:
				command = hints.Resync(t.name, p.place(), m.site).Text()
			case !m.switching || t.step != Switch:
				continue
			case whole:
				command = p.place().Command("mirror", "demote", argument(p.scopeOf(m.Scope)))
			default:
				command = p.place().Command("mirror", "demote", t.targetThere())
			}
			m.asked[t.name.Path] = true
			commands = append(commands, command)
		}
		if commands != nil {
			m.Ask(p.Site, slices.Compact(commands))
		}
	}
}
