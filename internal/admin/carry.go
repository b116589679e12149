package admin

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/prose"
	"tidemark/internal/proto/api"
)

// carryTimeout bounds each look at a site or a repository. A disaster may have taken either, and must not hold up guests.
const carryTimeout = 3 * time.Second

// CarrySource is the site from which the directories of a scope move.
type CarrySource struct {
	Client *Client // nil if the site is dead, or the operator has no context for it
	Site   string
	Pool   string // its name for the pool; empty: the same
}

// Chore is something that is left for the operator.
type Chore struct {
	Text prose.Text `json:"text"`
	// Command is for the site that becomes primary. It may be empty.
	Command prose.Text `json:"command,omitempty"`
}

// Carry is what a site needs so that directories which move to it stay protected.
//
// A directory's schedules are in its journal, and its backups in their repository, so both move by themselves. Carry is
// about what belongs to a site: the schedules of trees, the repositories, and the settings of mirroring.
type Carry struct {
	// Schedules are those of trees that the site gets or, after [Carry.Apply], has got.
	Schedules []api.Schedule `json:"schedules,omitempty"`
	Left      []Chore        `json:"left,omitempty"`

	client *Client
	facts  carryFacts
}

// PlanCarry plans which schedules this site must create so that the directories of a scope stay protected when they
// move here from another site. It reads both sites before the move, and changes nothing. It returns no error, because a
// problem with a schedule must not hold up a fail-over. What it cannot find out becomes a task for the operator.
func (c *Client) PlanCarry(ctx context.Context, scope Scope, from CarrySource) Carry {
	facts := carryFacts{scope: scope, site: cmp.Or(from.Site, "the other site")}
	if from.Client != nil {
		theirs := scope
		theirs.Pool = cmp.Or(from.Pool, scope.Pool)
		facts.there = from.Client.protection(ctx, theirs, scope.Pool, carryTimeout)
	}
	return c.planCarry(ctx, facts, carryTimeout)
}

// planCarry reads this site's schedules into facts, and plans what this site needs so that directories which move here
// stay protected. facts already describes the site that they come from. Backup repositories that facts has a result for
// are not checked again. timeout bounds the reading of the schedules.
func (c *Client) planCarry(ctx context.Context, facts carryFacts, timeout time.Duration) Carry {
	facts.here = c.protection(ctx, facts.scope, facts.scope.Pool, timeout)
	facts.repos = c.checkRepos(ctx, facts.neededRepos(), facts.repos)
	plan := facts.decide()
	plan.client = c
	plan.facts = facts
	return plan
}

// Apply creates the other site's tree-wide schedules that this site lacks. It returns the schedules that it has
// created, and the tasks that are left for the operator. Call it after the directories have been promoted here: while
// they are replicas, such a schedule would start a separate series of backups for each of them.
//
// Apply reads this site again, but does not contact the other site. It replaces and removes nothing, so it may be
// repeated.
func (p Carry) Apply(ctx context.Context) Carry {
	if p.client == nil {
		return p
	}
	// The timeout is longer than before the promotions, because no guest is waiting any more.
	done := p.client.planCarry(ctx, p.facts, p.client.cfg.Timeouts.Settle+carryTimeout)
	// Each planned schedule is created, and stays in the result only if that has succeeded.
	done.Schedules = slices.DeleteFunc(done.Schedules, func(s api.Schedule) bool {
		err := p.client.createCarried(ctx, s)
		if err != nil && fault.CodeOf(err) != fault.Exists {
			done.leave(createCommand(s, "--dry-run"), "%s was not created here: %v", ruleName(s), err)
		}
		return err != nil
	})
	return done
}

// createCarried creates s, the other site's schedule for a tree of directories, at this site. It fails instead if a dry
// run shows that the schedule would remove any snapshots or backups.
func (c *Client) createCarried(ctx context.Context, s api.Schedule) error {
	ctx, cancel := context.WithTimeout(ctx, c.cfg.Timeouts.Settle+carryTimeout)
	defer cancel()
	request := api.ScheduleCreateRequest{Name: s.Name, Settings: s.ScheduleSettings}
	// A directory that gets the schedule now may still have snapshots and backups from an earlier schedule of the same
	// name, which the new schedule could expire.
	trial := request
	trial.DryRun = true
	isNew := func(has api.Schedule, role events.Role) bool { return role == events.Master && has.Name == "" }
	answers, err := CallTree(ctx, c, treeOf(s), s.Name, isNew, api.ScheduleCreate, trial)
	if err != nil {
		return err
	}
	for _, a := range answers {
		if a.Err != nil {
			return a.Err
		}
		// Held snapshots count too: they have expired, and stay only while they are protected or in use.
		if len(a.Reply.Removed)+len(a.Reply.Held)+len(a.Reply.RemovedBackups) > 0 {
			return fmt.Errorf("it would remove snapshots or backups of %s", a.Directory.Name)
		}
	}
	create := api.TreeScheduleCreateRequest{DirectoryName: treeOf(s).DirectoryName, ScheduleCreateRequest: request}
	return api.TreeScheduleCreate.Do(ctx, c, create)
}

// protection reads the schedules, the newest backups and the directories of a scope at the client's site. It returns no
// error: p.known is false if the schedules for trees of directories could not be listed. In the result, the pool in
// each tree's name is replaced by pool, so that sites with different names for a pool can be compared.
func (c *Client) protection(ctx context.Context, scope Scope, pool string, timeout time.Duration) (p siteProtection) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	dirs, err := c.DirectoriesIn(ctx, scope)
	if err != nil && fault.CodeOf(err) != fault.NotFound {
		return p
	}
	if err == nil {
		p.directories = dirs
	}

	rules, err := api.TreeScheduleList.Call(ctx, c, api.Nothing{})
	p.known = err == nil
	for _, s := range rules {
		tree := treeOf(s)
		overlaps := scope.Has(tree.DirectoryName) || tree.Has(scope.DirectoryName)
		if s.Tree != "" && overlaps {
			p.rules = append(p.rules, inPool(s, pool))
		}
	}

	for _, a := range CallHosts(ctx, c, p.directories, api.DirectoryStatus) {
		schedules, err := schedulesOf(a)
		// The directory is skipped silently, because the move itself reports a directory that does not answer.
		if err != nil {
			continue
		}
		p.backups = append(p.backups, a.Reply.Backups...)
		for _, s := range schedules {
			if !s.BackupOnly {
				p.schedules = append(p.schedules, inPool(s, pool))
			}
		}
	}
	return p
}

// inPool returns s with the pool in the name of its tree of directories replaced by pool. A schedule that belongs to no
// tree is returned unchanged.
func inPool(s api.Schedule, pool string) api.Schedule {
	if s.Tree != "" {
		s.Tree = api.TreeName(events.DirectoryName{Pool: pool, Path: treeOf(s).Path})
	}
	return s
}

// checkRepos checks concurrently whether this site can read the needed backup repositories, and finds the given newest
// backup in each. It returns the results by repository. known has the results of earlier checks, which are included and
// not repeated.
func (c *Client) checkRepos(ctx context.Context, needed map[string]api.LastBackup, known map[string]repoCheck) map[string]repoCheck {
	all := map[string]repoCheck{}
	maps.Copy(all, known)
	var mu sync.Mutex
	var calls sync.WaitGroup
	for name, newest := range needed {
		if _, done := known[name]; !done {
			calls.Go(func() {
				check := c.checkRepo(ctx, name, newest.ID)
				mu.Lock()
				defer mu.Unlock()
				all[name] = check
			})
		}
	}
	calls.Wait()
	return all
}

// checkRepo checks that a node of this site can open the named backup repository. Unless id is empty, it also checks
// that the repository has the backup with that ID. The result is zero if nothing is wrong.
func (c *Client) checkRepo(ctx context.Context, name, id string) (check repoCheck) {
	ctx, cancel := context.WithTimeout(ctx, carryTimeout)
	defer cancel()
	nodes := api.Watch(c.Repo(name), carryTimeout, nil)
	_, err := api.RepoList.At(name).Call(ctx, nodes, api.BackupListRequest{Directory: "/"}) // no backup matches, so none is read
	if err == nil && id != "" {
		_, err = api.RepoList.At(name).Call(ctx, nodes, api.BackupListRequest{ID: id})
		if fault.CodeOf(err) == fault.NotFound {
			return repoCheck{lacks: id}
		}
	}
	if err != nil && ctx.Err() != nil {
		err = fmt.Errorf("no answer within %s", carryTimeout)
	}
	return repoCheck{absent: errors.Is(err, errNoRepo), err: err}
}
