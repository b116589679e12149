package backup

import (
	"cmp"
	"maps"
	"slices"
	"sync"

	"tidemark/internal/base/wait"
	"tidemark/internal/proto/api"
)

// Repositories are those that a process has. It can gain some while it runs, and never loses one. A nil value has none.
type Repositories struct {
	// Load reads the node's files again, and calls [Repositories.Add] for what is new. It returns why it has left something
	// out, by the repository's name or else by "". It may be nil, and is set before the first use.
	Load func() (problems map[string]string)

	added wait.Signal

	adding    sync.Mutex        // before mu; it guards the next two, and is held while they are called
	prepare   func(*Repository) // before a new one is used; it may be nil
	followers map[*func(*Repository)]bool

	mu       sync.Mutex
	byName   map[string]*Repository
	problems map[string]string // of the last Load
}

// NewRepositories returns a set with some repositories.
func NewRepositories(some ...*Repository) *Repositories {
	all := &Repositories{byName: map[string]*Repository{}, followers: map[*func(*Repository)]bool{}}
	for _, r := range some {
		all.Add(r)
	}
	return all
}

// Add adds a repository, whose name must be new. When Add returns, the running services answer requests about the
// repository.
func (all *Repositories) Add(r *Repository) {
	all.adding.Lock()
	defer all.adding.Unlock()
	if all.prepare != nil {
		all.prepare(r)
	}
	all.mu.Lock()
	all.byName[r.name] = r
	all.mu.Unlock()
	for f := range all.followers {
		(*f)(r)
	}
	all.added.Notify()
}

// follow calls f for each present repository, and then for each repository that is added, until stop is called.
func (all *Repositories) follow(f func(*Repository)) (stop func()) {
	all.adding.Lock()
	defer all.adding.Unlock()
	all.followers[&f] = true
	for _, r := range all.sorted() {
		f(r)
	}
	return func() {
		all.adding.Lock()
		defer all.adding.Unlock()
		delete(all.followers, &f)
	}
}

// Reload looks for new repositories in the node's files. It contacts none.
func (all *Repositories) Reload() (out api.ReposLoaded) {
	if all == nil || all.Load == nil {
		return out
	}
	out.Problems = all.Load()
	all.mu.Lock()
	defer all.mu.Unlock()
	all.problems = out.Problems
	out.Repos = slices.AppendSeq([]string{}, maps.Keys(all.byName))
	slices.Sort(out.Repos)
	return out
}

// get returns a repository, or nil. It reads no file.
func (all *Repositories) get(name string) *Repository {
	if all == nil {
		return nil
	}
	all.mu.Lock()
	defer all.mu.Unlock()
	return all.byName[name]
}

// problem returns why the last reload may have failed to add the named repository, or "". Without a problem under that
// name, it returns the problem that concerns no particular repository.
func (all *Repositories) problem(name string) string {
	if all == nil {
		return ""
	}
	all.mu.Lock()
	defer all.mu.Unlock()
	return cmp.Or(all.problems[name], all.problems[""])
}

func (all *Repositories) sorted() []*Repository {
	all.mu.Lock()
	defer all.mu.Unlock()
	return slices.SortedFunc(maps.Values(all.byName), func(a, b *Repository) int { return cmp.Compare(a.name, b.name) })
}

// watchReplaced returns a channel that is closed when another repository has taken the place of the named one, or when
// the node has gained a repository while it lacked that one.
func (all *Repositories) watchReplaced(name string) <-chan struct{} {
	return all.watchSignal(name, func(r *Repository) *wait.Signal { return &r.replaced })
}

// watchReadable returns a channel that is closed when failed work on the named repository is worth another try: when
// the repository is added to the node, has reappeared, or has been verified by a command.
func (all *Repositories) watchReadable(name string) <-chan struct{} {
	return all.watchSignal(name, func(r *Repository) *wait.Signal { return &r.readable })
}

func (all *Repositories) watchSignal(name string, of func(*Repository) *wait.Signal) <-chan struct{} {
	if all == nil {
		return nil
	}
	added := all.added.Watch() // first, so that no addition is missed
	if r := all.get(name); r != nil {
		return of(r).Watch()
	}
	return added
}
