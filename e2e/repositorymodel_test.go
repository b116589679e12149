package e2e_test

import (
	"bytes"
	"fmt"
	"log/slog"
	"maps"
	"math/rand/v2"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os"
	"slices"
	"strconv"
	"sync/atomic"
	"testing"

	"tidemark/internal/harness/sitetest"
	"tidemark/internal/harness/sitetest/seeded"
	"tidemark/internal/harness/versitygw"
	"tidemark/internal/proto/api"
)

// disks are the contents of a directory's images, by name. A content is replaced, never changed.
type disks map[string][]byte

// backupModel changes a mirrored directory, and knows what each of its backups must restore.
type backupModel struct {
	t                *testing.T
	random           *rand.Rand
	primary, replica *site
	now              disks
	backups          map[string]disks // by ID
	names            int
}

const modelDir = "vms/db"

func (m *backupModel) newName() string {
	m.names++
	return "n" + strconv.Itoa(m.names)
}

func (m *backupModel) pick() (name, path string) {
	name = slices.Sorted(maps.Keys(m.now))[m.random.IntN(len(m.now))]
	return name, modelDir + "/" + name
}

// write writes to a range, and discards another.
func (m *backupModel) write() {
	name, path := m.pick()
	content := bytes.Clone(m.now[name])
	offset := m.random.IntN(len(content))
	copy(content[offset:], m.primary.writeNoise(m.random, path, offset, 1+m.random.IntN(min(200<<10, len(content)-offset))))
	offset = m.random.IntN(len(content)) &^ 4095
	length := min(len(content)-offset, 4096<<m.random.IntN(6))
	conn := m.primary.dial(path)
	if err := conn.Trim(m.t.Context(), uint64(offset), uint64(length), true); err != nil {
		m.t.Fatal(err)
	}
	if err := conn.Close(m.t.Context()); err != nil {
		m.t.Fatal(err)
	}
	clear(content[offset:][:length])
	m.now[name] = content
}

func (m *backupModel) backUp() { m.backups[m.primary.backUpToVault(modelDir).ID] = maps.Clone(m.now) }

func (m *backupModel) backUpAtTheReplica() {
	m.primary.must("snap", "create", modelDir+"@"+m.newName())
	then := maps.Clone(m.now)
	m.write()
	awaitLevel(m.t, m.primary, m.replica, modelDir)
	m.backups[m.replica.backUpToVault(modelDir).ID] = then
}

func (m *backupModel) rename() {
	name, path := m.pick()
	to := m.newName()
	m.primary.mustUnused("image", "rename", path, to)
	m.now[to] = m.now[name]
	delete(m.now, name)
}

// resize shrinks an image, and lets it grow again, so that data which were cut off must not return.
func (m *backupModel) resize() {
	name, path := m.pick()
	for _, size := range []int{512 * (1 + m.random.IntN(1024)), 512 * (1024 + m.random.IntN(1024))} {
		m.primary.mustUnused("image", "resize", path, "--allow-shrink", "--size", strconv.Itoa(size))
		content := make([]byte, size)
		copy(content, m.now[name])
		m.now[name] = content
	}
}

// rollBack returns the images to a snapshot from before the last backup.
func (m *backupModel) rollBack() {
	snapshot, then := "@"+m.newName(), maps.Clone(m.now)
	m.primary.must("snap", "create", modelDir+snapshot)
	m.write()
	m.backUp()
	for name := range then {
		m.primary.mustUnused("snap", "rollback", modelDir+"/"+name+snapshot)
	}
	m.now = then
}

// commit replaces an image by its clone, of which there is a backup.
func (m *backupModel) commit() {
	name, path := m.pick()
	snapshot, clone := path+"@"+m.newName(), m.newName()
	m.primary.must("snap", "create", snapshot)
	m.primary.must("snap", "protect", snapshot)
	m.primary.must("clone", snapshot, clone)
	m.now[clone] = bytes.Clone(m.now[name])
	copy(m.now[clone], m.primary.writeNoise(m.random, modelDir+"/"+clone, 0, 70<<10))
	m.backUp()
	// A commit refuses a clone that has a snapshot with the name of one of its parent's.
	m.primary.must("snap", "remove", modelDir+"/"+clone+"@"+query[[]api.Snapshot](m.primary, "snap", "list", modelDir+"/"+clone)[0].Snapshot)
	m.primary.mustUnused("commit", modelDir+"/"+clone, "--pivot", "--yes")
	m.now[name] = m.now[clone]
	delete(m.now, clone)
}

func (m *backupModel) kill() {
	m.write()
	job := query[api.Job](m.primary, inVault("create", modelDir, "--bandwidth", "256KiB")...)
	m.primary.killDuring(modelDir, 1)
	if slices.ContainsFunc(query[[]api.Backup](m.primary, inVault("list")...), func(b api.Backup) bool { return b.ID == job.ID }) {
		m.backups[job.ID] = maps.Clone(m.now)
	}
}

func (m *backupModel) failOver() {
	m.primary.mustUnused("mirror", "demote", modelDir)
	m.replica.promote(modelDir)
	m.primary, m.replica = m.replica, m.primary
}

// loseThePrimary continues from an earlier state than the last backup has. The former primary is resynced.
func (m *backupModel) loseThePrimary() {
	awaitLevel(m.t, m.primary, m.replica, modelDir)
	then := maps.Clone(m.now)
	m.replica.terminate()
	m.write()
	m.backUp()
	m.primary.kill()
	m.primary, m.replica, m.now = m.replica, m.primary, then
	m.primary.start()
	m.primary.mustUnless("the copy opens", "mirror", "promote", "--force", modelDir)
	m.replica.start()
	m.replica.mustUnless("the copy opens", "mirror", "demote", modelDir)
	m.replica.awaitState(modelDir, "split_brain")
	m.replica.mustUnless("the demotion is under way", "mirror", "resync", modelDir)
	awaitLevel(m.t, m.primary, m.replica, modelDir)
}

func (m *backupModel) remove() {
	id := slices.Sorted(maps.Keys(m.backups))[m.random.IntN(len(m.backups))]
	m.replica.must(inVault("remove", id)...)
	delete(m.backups, id)
}

// moveToBucket puts an empty vault into a real S3 server, through a proxy that throttles some requests, loses others, and
// loses the answers to still others.
func (v vault) moveToBucket() {
	target, err := url.Parse(versitygw.Start(v.t, "tester", "secret"))
	if err != nil {
		v.t.Fatal(err)
	}
	pass := httputil.NewSingleHostReverseProxy(target)
	pass.ErrorLog = slog.NewLogLogger(slog.DiscardHandler, slog.LevelError)
	var requests atomic.Int64
	proxy := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch requests.Add(1) % 41 {
		case 0:
			http.Error(w, "<Error><Code>SlowDown</Code></Error>", http.StatusServiceUnavailable)
		case 13:
			panic(http.ErrAbortHandler)
		case 29:
			pass.ServeHTTP(httptest.NewRecorder(), r)
			panic(http.ErrAbortHandler)
		default:
			pass.ServeHTTP(w, r)
		}
	}))
	v.t.Cleanup(proxy.Close)
	text := "url: s3://backups/model\nendpoint: " + proxy.URL + "\naccess_key: tester\nsecret_key: secret\npassword: open sesame\n"
	if err := os.WriteFile(v.file, []byte(text), 0o600); err != nil {
		v.t.Fatal(err)
	}
}

// TestBackupsEqualTheModel makes a backup after each thing that can happen to a directory, in a random order. At the end
// an empty site restores all of them. The repository is in versitygw if that is available, and else in a folder.
func TestBackupsEqualTheModel(t *testing.T) {
	sitetest.Long(t)
	t.Parallel()
	v := newVault(t)
	if versitygw.Available() {
		v.moveToBucket()
	}
	east, west := startSite(t, "east", v.flag()), startSite(t, "west", v.flag())
	peers(t, "vms", east, west)
	east.must(inVault("init", "--chunk-size", "32KiB")...)
	m := &backupModel{t: t, random: seeded.Rand(t), primary: east, replica: west, now: disks{}, backups: map[string]disks{}}
	for _, objectSize := range []string{"8KiB", "256KiB"} {
		name := m.newName()
		east.createImage(modelDir+"/"+name, "1MiB", "--object-size", objectSize)
		m.now[name] = east.writeNoise(m.random, modelDir+"/"+name, 0, 1<<20)
	}
	west.must("mirror", "add", modelDir)
	awaitLevel(t, east, west, modelDir)
	m.backUp()
	steps := []func(){m.backUpAtTheReplica, m.rename, m.resize, m.rollBack, m.commit, m.kill, m.failOver, m.loseThePrimary, m.remove}
	for range 2 {
		for _, i := range m.random.Perm(len(steps)) {
			t.Log("step", i)
			steps[i]()
			m.write()
			m.backUp()
		}
	}
	east.kill()
	west.kill()

	north := startSite(t, "north", v.flag())
	north.must(inVault("verify")...)
	listed := query[[]api.Backup](north, inVault("list")...)
	if len(listed) != len(m.backups) {
		t.Fatalf("%d backups, want %d", len(listed), len(m.backups))
	}
	for i, b := range listed {
		dir := fmt.Sprint("restored/", i)
		north.must(inVault("restore", b.ID, dir, "--wait")...)
		if got, want := north.imageNames(dir), slices.Sorted(maps.Keys(m.backups[b.ID])); !slices.Equal(got, want) {
			t.Fatalf("backup %d has %v, want %v", i, got, want)
		}
		for name, want := range m.backups[b.ID] {
			if !bytes.Equal(north.readAll(dir+"/"+name), want) {
				t.Errorf("%s differs in backup %d: %+v", name, i, b)
			}
		}
	}
}
