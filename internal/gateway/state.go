package gateway

import (
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"maps"
	"math"
	"os"
	"path/filepath"
	"slices"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/vfs"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/clientproto"
	"tidemark/internal/proto/hints"
)

// linkState is the state that a link stores in its log, along with the requests.
type linkState struct {
	Directory events.DirectoryName `json:"directory"`
	api.AttachState
	Aliases []alias `json:"aliases,omitempty"`
	// Writing are the images whose right to write a gateway reserves for its guests after a restart.
	Writing []clientproto.Description `json:"writing,omitempty"`
	Written positions                 `json:"written,omitempty"`
	Mapped  []*mapping                `json:"mapped,omitempty"`
	// Drill is that of [api.AttachReply].
	Drill bool `json:"drill,omitempty"`
}

// positions has the position of a gateway's last change to each image that is not shared.
type positions map[events.ImageID]events.Position

// record updates the position of the image that a request changes, if that image is tracked.
func (p positions) record(e events.Entry, at events.Position) {
	if image, _, _, changes := events.Range(e.Event); changes {
		if last, tracked := p[image]; tracked {
			p[image] = max(last, at)
		}
	}
}

// alias redirects a range of requests from one image id to another. A creation that is replayed late may find its id
// taken, and then gets another.
type alias struct {
	From  events.ImageID `json:"from"`
	To    events.ImageID `json:"to"`
	By    uint64         `json:"by"` // the request that created the image
	First uint64         `json:"first"`
	Last  uint64         `json:"last"` // [ongoing] until the recovery has ended
}

const ongoing = math.MaxUint64

// resolve returns the image that a request refers to.
func (s *linkState) resolve(named events.ImageID, number uint64) events.ImageID {
	for _, a := range slices.Backward(s.Aliases) {
		if a.From == named && a.First <= number && number <= a.Last {
			return a.To
		}
	}
	return named
}

// translate returns a request with its aliases resolved, for the owner.
func (s *linkState) translate(e events.Entry) events.Entry {
	if len(s.Aliases) == 0 {
		return e
	}
	resolve := func(id events.ImageID) events.ImageID { return s.resolve(id, e.Request.Number) }
	e.Event = events.About(e.Event, resolve)
	if e.Notice != nil {
		e.Notice = new(*e.Notice) // a copy, because the queued request keeps its own
		e.Notice.Image = resolve(e.Notice.Image)
	}
	return e
}

// recordCreated records which image a replayed creation has made. It reports whether the aliases changed.
func (s *linkState) recordCreated(named, made events.ImageID, number uint64) bool {
	was := s.resolve(named, number)
	if was == made {
		return false
	}
	first := number
	for i, a := range s.Aliases { // it was replayed before, and lost again
		if a.By == number {
			s.Aliases[i].To = made
			first = a.Last + 1
		}
	}
	if first != 0 { // zero is ongoing+1: the earlier alias covers all later requests already
		s.Aliases = append(s.Aliases, alias{From: was, To: made, By: number, First: first, Last: ongoing})
	}
	return true
}

// closeAliases ends the aliases of a recovery at the request number last, and renumbers Images. It returns the mapping
// of image ids for later requests, or nil if no id changes.
func (s *linkState) closeAliases(last uint64) func(events.ImageID) events.ImageID {
	before := linkState{Aliases: slices.Clone(s.Aliases)}
	if !slices.ContainsFunc(s.Aliases, func(a alias) bool { return a.Last == ongoing }) {
		return nil
	}
	for i := range s.Aliases {
		s.Aliases[i].Last = min(s.Aliases[i].Last, last)
	}
	renumber := func(id events.ImageID) events.ImageID { return before.resolve(id, ongoing) }
	for i := range s.Images {
		s.Images[i].Image = renumber(s.Images[i].Image)
	}
	return renumber
}

// addImage records an image that is about to be written to.
func (s *linkState) addImage(d clientproto.Description) {
	const imagesMax = 1024 // the owner has the others, unless they were removed
	s.Images = slices.DeleteFunc(s.Images, func(other clientproto.Description) bool { return other.Subject == d.Subject })
	excess := max(0, len(s.Images)+1-imagesMax)
	s.Images = append(s.Images[excess:], d)
}

// histories maps the id of each history of one directory name to the client's last state in it. A recreated directory
// has a new history. Unlike the front log, this record is synced and outlasts the link.
type histories map[string]history

type history struct {
	api.AttachState
	// Written has the positions written by links that have ended. No log can replay those writes.
	Written positions `json:"written,omitempty"`
}

// historiesFile returns the file of a directory's histories. Its name is a hash, because a directory's name can be
// longer than a file's.
func (env *clientEnv) historiesFile(name events.DirectoryName) string {
	return filepath.Join(env.data, "histories", fmt.Sprintf("%x.json", sha256.Sum256([]byte(name.String()))))
}

func (env *clientEnv) forgetCommand(name events.DirectoryName) string {
	return hints.Command("gateway", "forget", name.String(), "--data", env.data)
}

// readHistories returns the histories that the client has served under a name. It reads the file each time, so that
// [Forget] takes effect in a running gateway.
func (env *clientEnv) readHistories(name events.DirectoryName) (histories, error) {
	all := histories{}
	file := env.historiesFile(name)
	text, err := vfs.ReadWhole(env.fs, file)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return all, nil
	case err == nil && (json.Unmarshal(text, &all) != nil || all == nil):
		return nil, fault.New(fault.Corrupt, "%s is damaged: make sure that %s is primary at one site only, then remove the file", file, name)
	}
	return all, err
}

// storeEnd durably stores a link's last positions, before its front log is deleted.
func (l *link) storeEnd() error {
	if l.state.Drill {
		return nil
	}
	return l.storeHistory(l.state.Directory, l.state.AttachState, func(written positions) error {
		for image, last := range l.state.Written {
			written[image] = max(written[image], last)
		}
		return nil
	})
}

// storeHistory durably stores s in the directory's histories, unless nothing has changed. update may change the written
// positions first.
func (env *clientEnv) storeHistory(name events.DirectoryName, s api.AttachState, update func(positions) error) error {
	all, err := env.readHistories(name)
	if err != nil {
		return err
	}
	before := all[s.History]
	written := positions{}
	maps.Copy(written, before.Written)
	if err := update(written); err != nil {
		return err
	}
	if before.Seen == s.Seen && maps.Equal(written, before.Written) {
		return nil
	}

	all[s.History] = history{
		AttachState: api.AttachState{History: s.History, Promotion: s.Promotion, Reign: s.Reign, Seen: s.Seen},
		Written:     written,
	}
	file := env.historiesFile(name)
	if before.History == "" { // the folder may not exist yet
		err = errors.Join(env.fs.MkdirAll(filepath.Dir(file)), env.fs.SyncDir(env.data))
	}
	if err == nil {
		err = vfs.WriteWhole(env.fs, file, asJSON(all)(nil))
	}
	if err != nil {
		return fmt.Errorf("record the primary of %s: %w", name, err)
	}
	return nil
}

// Forget allows the client with a data folder to serve any history of a directory again. An existing front log belongs
// to the forgotten history and is moved away, which requires the client to be stopped.
func Forget(data string, name events.DirectoryName, log *slog.Logger) error {
	c := &clientEnv{fs: vfs.OS(), data: data, logger: log}
	if _, err := os.Stat(filepath.Join(data, lockFile)); errors.Is(err, fs.ErrNotExist) {
		return fault.New(fault.NotFound, "%s is not the data folder of a gateway", data)
	}
	lock, lockErr := c.fs.Lock(filepath.Join(data, lockFile))
	if lockErr == nil {
		defer func() { _ = lock.Close() }() // nothing was written to it
	} else if !errors.Is(lockErr, vfs.ErrLocked) {
		return lockErr
	}
	running := lockErr != nil

	dir, err := c.logOf(name)
	switch {
	case err != nil:
		return err
	case dir != "" && running:
		return fault.New(fault.Busy, "the gateway has %s open, or writes to deliver to it: stop the gateway first", name)
	case dir != "":
		if err := c.moveAway(dir, errors.New("its history is forgotten")); err != nil {
			return err
		}
	}

	switch err := os.Remove(c.historiesFile(name)); {
	case !errors.Is(err, fs.ErrNotExist):
		return err
	case dir == "":
		return fault.New(fault.NotFound, "the gateway in %s has no record of %s", data, name)
	}
	return nil
}

// logOf returns the folder of a directory's front log, or "" if it has none.
func (env *clientEnv) logOf(name events.DirectoryName) (string, error) {
	links, err := env.fs.ReadDir(filepath.Join(env.data, linksFolder))
	if errors.Is(err, fs.ErrNotExist) {
		return "", nil
	}
	for _, link := range links {
		dir := filepath.Join(env.data, linksFolder, link)
		switch stored, _, err := readLog(env.fs, dir); {
		case errors.Is(err, errNoLog):
		case err != nil:
			return "", err
		case stored.State.Directory == name:
			return dir, nil
		}
	}
	return "", err
}
