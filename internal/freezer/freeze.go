package freezer

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"tidemark/internal/base/vfs"
)

// The names in the state folder; see the package comment.
const (
	folderPrefix = "freeze-"
	requestFile  = "request"
	hooksFolder  = "hooks"
	freezingFile = "freezing"
)

// freeze is one request, from its first hook until its last thaw.
type freeze struct {
	request
	cfg    *Config
	folder string
	hooks  []*hook // those that must still be thawed, by name
}

// createFreeze records a request in a new folder of the state folder.
func createFreeze(cfg *Config, r request) (f *freeze, err error) {
	f = &freeze{request: r, cfg: cfg}
	text, err := json.Marshal(r)
	if err != nil {
		return nil, err
	}
	if f.folder, err = os.MkdirTemp(cfg.State, folderPrefix); err != nil {
		return nil, fmt.Errorf("record the freeze: %w", err)
	}
	if err := os.WriteFile(f.path(requestFile), text, 0o600); err != nil {
		return nil, errors.Join(fmt.Errorf("record the freeze: %w", err), os.RemoveAll(f.folder))
	}
	return f, nil
}

// loadFreeze reads the folder in which an earlier server has recorded a freeze: its request, and the hooks that were
// started and so need a thaw.
func loadFreeze(cfg *Config, folder string) (*freeze, error) {
	f := &freeze{cfg: cfg, folder: folder}
	started, err := os.ReadDir(f.path(hooksFolder))
	if errors.Is(err, fs.ErrNotExist) { // no hook has run, and the request may be incomplete
		return f, nil
	}
	text, readErr := os.ReadFile(f.path(requestFile))
	if err := cmp.Or(err, readErr); err != nil {
		return nil, err
	}
	if err := json.Unmarshal(text, &f.request); err != nil {
		return nil, err
	}
	for _, e := range started {
		f.hooks = append(f.hooks, f.hook(e.Name()))
	}
	return f, nil
}

func (f *freeze) path(names ...string) string {
	return filepath.Join(f.folder, filepath.Join(names...))
}

// hook prepares the hook with the given name for this freeze, without running it. TIDEMARK_FREEZE_SPARE tells the hook
// the folders whose file systems it must not freeze.
func (f *freeze) hook(name string) *hook {
	spare := slices.Concat([]string{"/", f.cfg.State, f.cfg.Hooks, f.Data}, f.cfg.Spare)
	return &hook{
		program: filepath.Join(f.cfg.Hooks, name),
		folder:  f.path(hooksFolder, name),
		images:  f.Images,
		log:     f.cfg.Log,
		env:     append(slices.Clone(f.cfg.Env), "TIDEMARK_FREEZE_SPARE="+strings.Join(spare, "\n")),
	}
}

// freeze runs each hook with the argument "freeze", until one fails or ctx ends. It also fails if some requested image
// was frozen by no hook. The caller must thaw afterwards, even after an error.
func (f *freeze) freeze(ctx context.Context) error {
	names, err := listHooks(f.cfg.Hooks)
	if err != nil {
		return err
	}
	freezing, err := inheritableLock(f.path(freezingFile))
	if err != nil {
		return fmt.Errorf("record the freeze: %w", err)
	}
	defer func() { _ = freezing.Close() }() // the file is empty, so a failed close loses nothing

	missing := slices.Clone(f.Images) // those that no hook has frozen yet
	for _, name := range names {
		h := f.hook(name)
		// The folder records that the hook needs a thaw, also for a server that starts after a crash (see loadFreeze).
		if err := os.MkdirAll(h.folder, 0o700); err != nil {
			return fmt.Errorf("record the freeze: %w", err)
		}
		h.frozen, err = h.run(ctx, "freeze", freezing)
		if errors.Is(err, errNotStarted) {
			return errors.Join(err, os.Remove(h.folder))
		}
		f.hooks = append(f.hooks, h) // a hook that has failed needs its thaw too
		if err != nil {
			return err
		}
		missing = without(missing, h.frozen)
	}

	// The hooks' processes have inherited the lock on this file, and the thaw is repeated while one of them has it. All
	// hooks have succeeded, so a process that remains was left running on purpose, and its hook's thaw will end it. The
	// file is removed so that such a process does not count as still freezing.
	if err := os.Remove(f.path(freezingFile)); err != nil {
		return err
	}
	if len(missing) > 0 {
		return fmt.Errorf("no hook in %s has frozen the user of %s", f.cfg.Hooks, missing[0])
	}
	return nil
}

// without returns the images that are not among others.
func without(images, others []string) []string {
	return slices.DeleteFunc(slices.Clone(images), func(image string) bool { return slices.Contains(others, image) })
}

// stillFreezing reports whether a process of a failed or killed hook is still alive, and so may yet freeze something.
// Such processes inherit the lock on a file, which is removed once all hooks have succeeded.
func (f *freeze) stillFreezing() bool {
	if _, err := os.Stat(f.path(freezingFile)); errors.Is(err, fs.ErrNotExist) {
		return false
	}
	lock, err := vfs.OS().Lock(f.path(freezingFile))
	if err != nil { // a hook's process may still have the lock
		return true
	}
	return lock.Close() != nil
}

// thaw runs the thaw of each hook that still needs one, in the reverse order of the freeze. done is false if thaw must
// be called again, because a hook's thaw has failed or a freezing process may still be alive. err is set if the images
// cannot be trusted to have stayed frozen until now: a thaw has failed, or a hook has not confirmed its images.
func (f *freeze) thaw() (done bool, err error) {
	// Only a thaw that begins after the last freezing process has ended is final, so this is asked first.
	mayStillFreeze := f.stillFreezing()

	failures := make([]error, len(f.hooks))
	lost := make([]error, len(f.hooks)) // for the hooks whose images were no longer frozen
	var running sync.WaitGroup
	for i, h := range slices.Backward(f.hooks) {
		ended := make(chan struct{})
		running.Go(func() {
			defer close(ended)
			ctx, cancel := context.WithTimeout(context.Background(), f.cfg.Timeouts.Thaw)
			defer cancel()
			var held []string
			held, failures[i] = h.thaw(ctx)
			if images := without(h.frozen, held); len(images) > 0 {
				lost[i] = fmt.Errorf("hook %s does not confirm that %s was still frozen", h.name(), images[0])
			}
		})
		select {
		case <-ended:
		case <-time.After(f.cfg.Timeouts.Order): // the other hooks do not wait for a thaw that hangs
		}
	}
	running.Wait()

	var again []*hook
	for i, h := range f.hooks {
		if mayStillFreeze || failures[i] != nil {
			again = append(again, h)
		}
	}
	f.hooks = again
	firstFailure, firstLoss := cmp.Or(failures...), cmp.Or(lost...)
	return len(again) == 0, cmp.Or(firstFailure, firstLoss)
}
