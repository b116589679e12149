package client_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"tidemark/client"
	"tidemark/events"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/proto/api"
)

// An image has 4 objects unless another number is given, and each object two cells. A cell holds one letter.
const (
	objectBytes = 4 << 20
	cellBytes   = 512
	objects     = 4
)

func offsetOf(cell uint64) uint64 { return cell/2*objectBytes + cell%2*cellBytes }

// user is a client with a link of its own, which uses the site's directory.
type user struct {
	*client.Client
	config client.Config
	link   *link
	dir    *client.Directory
	images map[string]*client.Image // that it has open, by the name that they had then
}

// join starts a user, which the directory knows from then on.
func (s *site) join(name string, config client.Config) *user {
	s.t.Helper()
	u := &user{config: config, link: newLink(s.t, s.address())}
	u.config.Name, u.config.Data, u.config.Sites = name, sitetest.Folder(s.t), []client.Site{{URL: u.link.url}}
	u.config.Log = s.Log.With("user", name)
	s.users[name] = u
	s.revive(name)
	s.t.Cleanup(u.kill)
	must(s.t, u.dir.Check(s.ctx))
	return u
}

// user returns a user, which joins when it is first named.
func (s *site) user(name string) *user {
	s.t.Helper()
	if u := s.users[name]; u != nil {
		return u
	}
	return s.join(name, client.Config{})
}

// kill ends a user without a word to the owner.
func (u *user) kill() {
	if u.Client == nil {
		return
	}
	u.link.set(severed)
	ended, end := context.WithCancel(context.Background())
	end()
	_ = u.Close(ended) // it says that something stays in the folder
	u.Client = nil
}

// revive starts a user on its folder.
func (s *site) revive(name string) {
	s.t.Helper()
	u := s.users[name]
	var err error
	u.Client, err = client.Open(u.config)
	must(s.t, err)
	u.dir, err = u.Directory(s.ctx, directory)
	must(s.t, err)
	u.images = map[string]*client.Image{}
}

// back lets users reach the site.
func (s *site) back(names ...string) {
	for _, name := range names {
		s.users[name].link.set(fair)
	}
}

func (s *site) sever(name string) { s.users[name].link.set(severed) }

// play takes steps, which stand between semicolons and all succeed. A step is a user's name and one of:
//
//	join                  create IMAGE [OBJECTS]   open IMAGE    write IMAGE CELL LETTER
//	rename IMAGE NAME     resize IMAGE OBJECTS     view IMAGE    read IMAGE CELL LETTER
//	link IMAGE NAME       remove IMAGE             close IMAGE   discard IMAGE CELL
//	snapshot IMAGE NAME   share IMAGE              flush IMAGE
//
// view opens for reading. A write opens its image if need be, and a read views it. share creates a shared image.
func (s *site) play(script string) {
	s.t.Helper()
	for step := range strings.SplitSeq(script, ";") {
		if step == "" {
			continue
		}
		if err := s.step(step); err != nil {
			s.t.Fatalf("%s: %v", step, err)
		}
	}
}

func (s *site) step(step string) (err error) {
	words := append(strings.Fields(step), "", "", "")
	u, verb, image, other := s.user(words[0]), words[1], words[2], words[3]
	number, err := strconv.ParseUint(other, 10, 64)
	if err != nil {
		number = objects
	}
	switch verb {
	case "join":
		return nil
	case "create":
		return u.dir.Create(s.ctx, image, number*objectBytes)
	case "share":
		ask(s, api.ImageCreate, api.ImageCreateRequest{Image: image, Size: objects * objectBytes})
		_, err := try(s, api.ImageFeature, api.ImageFeatureRequest{Image: image, Feature: events.FeatureShared, Enabled: true})
		return err
	case "resize":
		return u.dir.Resize(s.ctx, image, number*objectBytes, true)
	case "rename":
		return u.dir.Rename(s.ctx, image, other)
	case "link":
		return u.dir.Link(s.ctx, image, other)
	case "remove":
		return u.dir.Remove(s.ctx, image)
	case "snapshot":
		return u.dir.Snapshot(s.ctx, image, other)
	}
	return u.use(s.ctx, verb, image, offsetOf(number), words[4])
}

func (u *user) use(ctx context.Context, verb, name string, offset uint64, letter string) (err error) {
	image := u.images[name]
	if image == nil {
		open := u.dir.Open
		if verb == "view" || verb == "read" {
			open = u.dir.OpenReadOnly
		}
		if image, err = open(ctx, name); err != nil {
			return err
		}
		u.images[name] = image
	}
	switch verb {
	case "open", "view":
		return nil
	case "write":
		return image.Write(ctx, bytes.Repeat([]byte(letter), cellBytes), offset)
	case "discard":
		return image.Discard(ctx, offset, cellBytes)
	case "read":
		cell := make([]byte, 1)
		if err = image.Read(ctx, cell, offset); err == nil && letters(cell) != letter {
			err = fmt.Errorf("the cell has %s", letters(cell))
		}
		return err
	case "flush":
		return image.Flush(ctx)
	case "close":
		delete(u.images, name)
		return image.Close(ctx)
	}
	return errors.New("there is no such step")
}

func letters(cells []byte) string { return strings.ReplaceAll(string(cells), "\x00", ".") }

// begin takes a step in the background. Its user has joined, and has its image open.
func (s *site) begin(step string) <-chan error {
	done := make(chan error, 1)
	go func() { done <- s.step(step) }()
	return done
}

// wantRefused takes a step that fails with a code, and with a message that has some texts.
func (s *site) wantRefused(step, code string, texts ...string) {
	s.t.Helper()
	s.wantError(step, s.step(step), code, texts...)
}

func (s *site) wantError(what string, err error, code string, texts ...string) {
	s.t.Helper()
	if client.Code(err) != code || slices.ContainsFunc(texts, func(text string) bool { return !strings.Contains(err.Error(), text) }) {
		s.t.Fatalf("%s: %v (%s), want %s %q", what, err, client.Code(err), code, texts)
	}
}

// wantRecovered reconnects users, and waits for the results of their recovery. Those with an exclamation mark are
// evicted.
func (s *site) wantRecovered(names string) {
	s.t.Helper()
	s.back(strings.Fields(strings.ReplaceAll(names, "!", ""))...)
	for name := range strings.FieldsSeq(names) {
		name, evicted := strings.CutSuffix(name, "!")
		if err := s.users[name].dir.Check(s.ctx); client.Evicted(err) != evicted || err != nil && !evicted {
			s.t.Errorf("%s has recovered with the error %v, want evicted: %t", name, err, evicted)
		}
	}
}

var derivedName = regexp.MustCompile(`(\.conflict|\.orphan)-.*`)

func (s *site) want(want string) {
	s.t.Helper()
	if got := s.state(); got != want {
		s.t.Fatalf("the directory has %q, want %q", got, want)
	}
}

// state returns the images and snapshots in order, as the node's own NBD server shows them:
// NAME[+NAME…][@SNAPSHOT][/OBJECTS][:LETTERS], where an empty cell is a dot, and left out at the end.
func (s *site) state() string {
	s.t.Helper()
	var all []string
	for _, image := range ask(s, api.ImageList, api.Nothing{}) {
		all = append(all, derivedName.ReplaceAllString(strings.Join(image.Names, "+"), "$1")+s.content(image.Image))
	}
	for _, snapshot := range ask(s, api.SnapList, api.ImageRequest{}) {
		name := snapshot.Image + "@" + snapshot.Snapshot
		all = append(all, name+s.content(name))
	}
	slices.Sort(all)
	return strings.Join(all, " ")
}

func (s *site) content(name string) (text string) {
	s.t.Helper()
	device, err := s.owner.Exports().Open(s.ctx, directory+"/"+name)
	must(s.t, err)
	cells := make([]byte, device.Info().Size/objectBytes*2)
	for i := range cells {
		must(s.t, device.ReadAt(s.ctx, cells[i:i+1], offsetOf(uint64(i))))
	}
	must(s.t, device.Close(s.ctx))
	if len(cells) != 2*objects {
		text = fmt.Sprintf("/%d", len(cells)/2)
	}
	return text + strings.TrimRight(":"+letters(cells), ":.")
}
