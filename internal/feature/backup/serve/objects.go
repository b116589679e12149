package serve

import (
	"context"
	"encoding/json"
	"errors"
	"log/slog"
	"sync/atomic"
	"time"

	"golang.org/x/sync/semaphore"
	"golang.org/x/sync/singleflight"

	"tidemark/internal/base/fault"
	"tidemark/internal/base/wait"
	"tidemark/internal/feature/backup/repo"
)

const (
	// inFlightBytes bounds the chunks that are being fetched, and requestsMax their number. Each takes 3 times its size.
	inFlightBytes = 32 << 20
	requestsMax   = 16

	retryDelayFirst, retryDelayMax = 100 * time.Millisecond, 2 * time.Second
)

// Repository is the part of [repo.Reader] that a server needs.
type Repository interface {
	Fingerprint() string
	ChunkBytes() uint64
	List(ctx context.Context, directory string, c repo.Chooser) ([]repo.Listed, error)
	Get(ctx context.Context, id string) (repo.Backup, error)
	ReadList(ctx context.Context, name string) ([]repo.Chunk, error)
	ReadChunk(ctx context.Context, name string) ([]byte, error)
}

// reference names an object.
type reference struct {
	name   string
	isList bool
}

// objects gets lists and chunks from the nearest place that has them.
type objects struct {
	connect  func(context.Context) (Repository, error)
	cache    *cache
	scratch  *scratch // nil: none
	log      *slog.Logger
	inFlight *semaphore.Weighted

	flights singleflight.Group
	away    atomic.Bool // the last request has failed
}

// get returns an object, and keeps it in memory.
func (s *objects) get(ctx context.Context, ref reference) (*object, error) {
	o, err := s.await(ctx, ref)
	if err == nil {
		s.cache.add(o)
	}
	return o, err
}

// await returns a chunk or a list from the memory cache, the scratch folder or the repository. It retries for as long
// as the repository is unreachable. It fails only if the object is missing or damaged, or when ctx ends.
func (s *objects) await(ctx context.Context, ref reference) (*object, error) {
	backoff := wait.Backoff{First: retryDelayFirst, Max: retryDelayMax}
	for ctx.Err() == nil {
		if o, ok := s.cache.get(ref.name); ok {
			return o, nil
		}
		select {
		case <-ctx.Done():
		case result := <-s.flights.DoChan(ref.name, func() (any, error) { return s.load(ctx, ref) }):
			if result.Err == nil || isLost(result.Err) {
				o, _ := result.Val.(*object)
				return o, result.Err
			}
			// Callers share a load, which is cancelled if the first of them leaves. The others then try again at once.
			if !errors.Is(result.Err, context.Canceled) {
				wait.Sleep(ctx, backoff.Next())
			}
		}
	}
	return nil, ctx.Err()
}

func isLost(err error) bool { return fault.CodeOf(err) == fault.Corrupt }

// load reads an object from the scratch folder, or else from the repository.
func (s *objects) load(ctx context.Context, ref reference) (*object, error) {
	o := &object{name: ref.name}
	if s.scratch != nil {
		switch content, ok := s.scratch.get(ref.name); {
		case ok && !ref.isList:
			o.data = content
			return o, nil
		case ok && json.Unmarshal(content, &o.list) == nil:
			return o, nil
		}
	}

	// Log only when the repository goes away or returns.
	err := s.download(ctx, ref, o)
	if ctx.Err() != nil {
		return o, err
	}
	away := err != nil && !isLost(err)
	wasAway := s.away.Swap(away)
	switch {
	case away == wasAway:
	case away:
		s.log.Warn("reads wait for the repository", "error", err)
	default:
		s.log.Info("the repository answers again")
	}
	return o, err
}

// download reads a chunk or a list from the repository into the given object. It first waits until few enough downloads
// are in flight, to bound memory and requests.
func (s *objects) download(ctx context.Context, ref reference, into *object) error {
	from, err := s.connect(ctx)
	if err != nil {
		return err
	}
	weight := max(int64(from.ChunkBytes()), inFlightBytes/requestsMax)
	if err := s.inFlight.Acquire(ctx, weight); err != nil {
		return err
	}
	defer s.inFlight.Release(weight)
	if ref.isList {
		into.list, err = from.ReadList(ctx, ref.name)
	} else {
		into.data, err = from.ReadChunk(ctx, ref.name)
	}
	return err
}

// keep copies a chunk or a list into the scratch folder. It does not add the object to the memory cache, so it evicts
// nothing that guests are using.
func (s *objects) keep(ctx context.Context, ref reference) error {
	o, err := s.await(ctx, ref)
	if err != nil {
		return err
	}
	content := o.data
	if ref.isList {
		content, _ = json.Marshal(o.list) // numbers and texts always encode
	}
	_, err, _ = s.flights.Do("keep "+ref.name, func() (any, error) { return o, s.scratch.put(ref.name, content) })
	return err
}
