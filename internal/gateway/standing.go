package gateway

import (
	"math"
	"slices"

	"tidemark/events"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/clientproto"
)

// linkState is the state that a link stores in its log, along with the requests.
type linkState struct {
	Directory events.DirectoryName `json:"directory"`
	api.ClientStanding
	Aliases []alias `json:"aliases,omitempty"`
	// Writing are the images whose right to write a gateway reserves for its guests after a restart.
	Writing []clientproto.Description `json:"writing,omitempty"`
	Written positions                 `json:"written,omitempty"`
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
	if e.Event = events.About(e.Event, resolve); e.Notice != nil {
		e.Notice = new(*e.Notice)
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
			s.Aliases[i].To, first = made, a.Last+1
		}
	}
	if first != 0 {
		s.Aliases = append(s.Aliases, alias{From: was, To: made, By: number, First: first, Last: ongoing})
	}
	return true
}

// closeAliases ends the aliases of a recovery at the last request so far. It returns the mapping of image ids for later
// requests, or nil if no id changes.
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
	const most = 1024 // the owner has the others, unless they were removed
	s.Images = slices.DeleteFunc(s.Images, func(other clientproto.Description) bool { return other.Subject == d.Subject })
	s.Images = append(s.Images[max(0, len(s.Images)+1-most):], d)
}
