package harness

import (
	"bytes"
	"context"
	"fmt"
	"maps"
	"slices"
	"testing"
	"time"

	"tidemark/internal/harness/sitetest/seeded"
)

// Random picks an operation. Many are refused, which is a part of it.
func (o *Operator) Random() Operation {
	image, _ := o.image()
	path := OperationsDir + "/" + image
	switch seeded.Rand(o.T).IntN(14) {
	case 0:
		if len(o.Now) < operationImages {
			return o.create()
		}
		return RemoveImage(path, image)
	case 1:
		return ResizeImage(path, image, OperationUnit*(1+seeded.Rand(o.T).IntN(5)))
	case 2:
		return renameImage(path, image, o.fresh("r"))
	case 3:
		return linkImage(path, image, o.fresh("l"))
	case 4:
		return Metadata(path, image, fmt.Sprint("k", seeded.Rand(o.T).IntN(3)), o.fresh("v"))
	case 5:
		return Metadata(path, image, fmt.Sprint("k", seeded.Rand(o.T).IntN(3)), "")
	case 6, 7:
		return CreateSnapshot(path, image, o.fresh("s"))
	case 8:
		return o.cloneSnapshot()
	case 9:
		return FlattenImage(path, image)
	}
	return o.onSnapshot()
}

func (o *Operator) create() Operation {
	name := o.fresh("i")
	args := []string{"image", "create", OperationsDir + "/" + name, "--size", fmt.Sprint(OperationImage), "--object-size", "64KiB"}
	return Operation{args, func(c Catalogue) Catalogue { return c.Plus(name, make([]byte, OperationImage), "") }}
}

func RemoveImage(path, name string) Operation {
	return Operation{[]string{"image", "remove", path}, func(c Catalogue) Catalogue {
		id, ok := c.named(name)
		if !ok {
			return nil
		}
		out := c.Clone()
		image := out[id]
		if len(image.Names) > 1 { // only the link goes
			return c.With(name, func(image *ImageState) bool {
				image.Names = slices.DeleteFunc(image.Names, func(n string) bool { return n == name })
				return true
			})
		}
		if len(image.Snaps) > 0 {
			return nil
		}
		delete(out, id)
		return out
	}}
}

func ResizeImage(path, name string, size int) Operation {
	return Operation{[]string{"image", "resize", path, "--size", fmt.Sprint(size), "--allow-shrink"}, func(c Catalogue) Catalogue {
		return c.With(name, func(image *ImageState) bool {
			content := make([]byte, size)
			copy(content, image.Content)
			image.Content = content
			return true
		})
	}}
}

func renameImage(path, name, to string) Operation {
	return Operation{[]string{"image", "rename", path, to}, func(c Catalogue) Catalogue {
		return c.With(name, func(image *ImageState) bool {
			image.Names[slices.Index(image.Names, name)] = to
			return true
		})
	}}
}

func linkImage(path, name, to string) Operation {
	return Operation{[]string{"image", "link", path, to}, func(c Catalogue) Catalogue {
		return c.With(name, func(image *ImageState) bool {
			image.Names = append(image.Names, to)
			return true
		})
	}}
}

// Metadata sets a key, or removes it if the value is empty.
func Metadata(path, name, key, value string) Operation {
	args := []string{"image", "meta", "set", path, key, value}
	if value == "" {
		args = []string{"image", "meta", "remove", path, key}
	}
	return Operation{args, func(c Catalogue) Catalogue {
		return c.With(name, func(image *ImageState) bool {
			if _, ok := image.Metadata[key]; !ok && value == "" {
				return false
			}
			delete(image.Metadata, key)
			if value != "" {
				image.Metadata[key] = value
			}
			return true
		})
	}}
}

func CreateSnapshot(path, name, snap string) Operation {
	return Operation{[]string{"snap", "create", path + "@" + snap}, func(c Catalogue) Catalogue {
		return c.With(name, func(image *ImageState) bool {
			image.Snaps[snap] = SnapState{Content: image.Content}
			return true
		})
	}}
}

func (o *Operator) cloneSnapshot() Operation {
	name, snap := o.snapshot()
	if len(o.Now) >= operationImages {
		return Operation{[]string{"image", "info", OperationsDir + "/missing"}, func(Catalogue) Catalogue { return nil }}
	}
	to := o.fresh("c")
	args := []string{"clone", OperationsDir + "/" + name + "@" + snap, OperationsDir + "/" + to}
	return Operation{args, func(c Catalogue) Catalogue {
		id, _ := c.named(name)
		s, ok := c[id].Snaps[snap]
		if !ok || !s.Protected {
			return nil
		}
		return c.Plus(to, s.Content, id+"@"+snap)
	}}
}

func FlattenImage(path, name string) Operation {
	return Operation{[]string{"flatten", path}, func(c Catalogue) Catalogue {
		return c.With(name, func(image *ImageState) bool {
			had := image.Parent != ""
			image.Parent = ""
			return had
		})
	}}
}

// onSnapshot is an operation on a snapshot that there is, as a rule.
func (o *Operator) onSnapshot() Operation {
	name, snap := o.snapshot()
	verb := []string{"protect", "protect", "unprotect", "remove", "rename", "rollback"}[seeded.Rand(o.T).IntN(6)]
	args, to := []string{"snap", verb, OperationsDir + "/" + name + "@" + snap}, o.fresh("t")
	if verb == "rename" {
		args = append(args, OperationsDir+"/"+name+"@"+to)
	}
	return Operation{args, func(c Catalogue) Catalogue {
		id, _ := c.named(name)
		hasClones := c.hasClones(id + "@" + snap)
		out := c.With(name, func(image *ImageState) bool {
			s, ok := image.Snaps[snap]
			if !ok {
				return false
			}
			image.Snaps = maps.Clone(image.Snaps)
			switch verb {
			case "protect", "unprotect":
				if s.Protected == (verb == "protect") || hasClones {
					return false
				}
				s.Protected = verb == "protect"
				image.Snaps[snap] = s
			case "remove":
				delete(image.Snaps, snap)
				return !s.Protected
			case "rename":
				delete(image.Snaps, snap)
				image.Snaps[to] = s
			case "rollback":
				image.Content = s.Content
			}
			return true
		})
		if verb == "rename" && out != nil {
			out.renameParent(id+"@"+snap, id+"@"+to)
		}
		return out
	}}
}

const (
	OperationsDir     = "vms/ops"
	OperationCycles   = 60
	OperationDuration = 30 * time.Second
	OperationsAlive   = 4 // between two kills
	OperationImage    = 192 << 10
	OperationUnit     = 64 << 10
	operationImages   = 4
	ExitRefused       = 5 // the last of the exit codes that say that nothing was done
	exitUnanswered    = 6
)

// Operator carries operations out and knows what the directory must hold.
type Operator struct {
	T     *testing.T
	Site  *Site
	Now   Catalogue
	next  int // serial of names
	Count map[string]int
	took  time.Duration // by an operation as a rule
}

const SnapshotsKept = 3

// Perform runs an operation's command, under which it may kill the site and start it again,
// and returns the exit code.
func (o *Operator) Perform(op Operation, kill bool) int {
	o.T.Helper()
	args := append(slices.Clone(op.Args), "--timeout", "20s")
	if !kill {
		began := time.Now()
		r := o.Site.Run(args...)
		o.took = (3*o.took + time.Since(began)) / 4
		// The image may still count as open, by a session that the test has just ended.
		for tries := 0; r.Code == ExitRefused && op.Effect(o.Now) != nil && tries < 100; tries++ {
			r = o.Site.Run(args...)
		}
		if r.Code == 1 || r.Code == exitUnanswered || (r.Code == 0) != (op.Effect(o.Now) != nil) {
			o.T.Fatalf("the model says otherwise (it would be done: %v): %s", op.Effect(o.Now) != nil, r)
		}
		o.Count[fmt.Sprintf("exit %d", r.Code)]++
		return r.Code
	}
	ended := make(chan int, 1)
	go func() {
		// A command that is not answered would wait for long: the site is started again.
		ended <- o.Site.Run(append(slices.Clone(op.Args), "--timeout", "300ms")...).Code
	}()
	moment := time.NewTimer(time.Duration(seeded.Rand(o.T).Int64N(int64(2*o.took + time.Millisecond))))
	defer moment.Stop()
	<-moment.C
	o.Site.Kill()
	said := <-ended
	o.Site.Start()
	o.Count[fmt.Sprintf("killed, exit %d", said)]++
	return said
}

// WriteSomewhere changes an image's content.
func (o *Operator) WriteSomewhere() {
	o.T.Helper()
	name, ok := o.image()
	id, _ := o.Now.named(name)
	if size := len(o.Now[id].Content); ok && size > 0 {
		ctx, cancel := context.WithTimeout(o.T.Context(), WaitTimeout)
		defer cancel()
		at := seeded.Rand(o.T).IntN(size)
		data := bytes.Repeat([]byte{byte(1 + seeded.Rand(o.T).IntN(255))}, 1+seeded.Rand(o.T).IntN(size-at))
		after, err := Overwrite(ctx, o.Site, OperationsDir, o.Now, name, at, data)
		if err != nil {
			o.T.Fatal(err)
		}
		o.Now = after
	}
}

// image picks an image's name.
func (o *Operator) image() (string, bool) {
	var names []string
	for _, image := range o.Now {
		names = append(names, image.Names...)
	}
	if len(names) == 0 {
		return "i0", false
	}
	slices.Sort(names)
	return names[seeded.Rand(o.T).IntN(len(names))], true
}

// snapshot picks an image and one of its snapshots, or a name that it has not.
func (o *Operator) snapshot() (image, snap string) {
	image, _ = o.image()
	id, _ := o.Now.named(image)
	var names []string
	for name := range o.Now[id].Snaps {
		names = append(names, name)
	}
	if len(names) == 0 {
		return image, "missing"
	}
	slices.Sort(names)
	return image, names[seeded.Rand(o.T).IntN(len(names))]
}

func (o *Operator) fresh(prefix string) string {
	o.next++
	return fmt.Sprintf("%s%d", prefix, o.next)
}
