//go:build medium || long

package backup_test

import (
	"bytes"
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

	"tidemark/e2e/harness"
	"tidemark/internal/harness/sitetest/seeded"
	"tidemark/internal/harness/sitetest/tier"
	"tidemark/internal/harness/versitygw"
	"tidemark/internal/proto/api"
	"tidemark/internal/status/overview"
)

// disks are the contents of a directory's images, by name. A content is replaced, never changed.
type disks map[string][]byte

// backupModel changes a mirrored directory, and knows what each of its backups must restore.
type backupModel struct {
	t                *testing.T
	random           *rand.Rand
	primary, replica *harness.Site
	now              disks
	backups          map[string]disks // by ID
	names            int
	// namesake is a site without peers that has a directory and a schedule of the same names, and uses the same repository.
	namesake  *harness.Site
	scheduled map[*harness.Site]string // the ID of the last backup of its schedule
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
	copy(content[offset:], m.primary.WriteNoise(m.random, path, offset, 1+m.random.IntN(min(200<<10, len(content)-offset))))
	offset = m.random.IntN(len(content)) &^ 4095
	length := min(len(content)-offset, 4096<<m.random.IntN(6))
	conn := m.primary.Dial(path)
	if err := conn.Trim(m.t.Context(), uint64(offset), uint64(length), true); err != nil {
		m.t.Fatal(err)
	}
	if err := conn.Close(m.t.Context()); err != nil {
		m.t.Fatal(err)
	}
	clear(content[offset:][:length])
	m.now[name] = content
}

func (m *backupModel) backUp() { m.backups[m.primary.BackUpToVault(modelDir).ID] = maps.Clone(m.now) }

func (m *backupModel) backUpAtTheReplica() {
	m.primary.Must("snap", "create", modelDir+"@"+m.newName())
	then := maps.Clone(m.now)
	m.write()
	harness.AwaitLevel(m.t, m.primary, m.replica, modelDir)
	m.backups[m.replica.BackUpToVault(modelDir).ID] = then
}

func (m *backupModel) rename() {
	name, path := m.pick()
	to := m.newName()
	m.primary.MustUnused("image", "rename", path, to)
	m.now[to] = m.now[name]
	delete(m.now, name)
}

// resize shrinks an image, and lets it grow again, so that data which were cut off must not return.
func (m *backupModel) resize() {
	name, path := m.pick()
	for _, size := range []int{512 * (1 + m.random.IntN(1024)), 512 * (1024 + m.random.IntN(1024))} {
		m.primary.MustUnused("image", "resize", path, "--allow-shrink", "--size", strconv.Itoa(size))
		content := make([]byte, size)
		copy(content, m.now[name])
		m.now[name] = content
	}
}

// rollBack returns the images to a snapshot from before the last backup.
func (m *backupModel) rollBack() {
	snapshot, then := "@"+m.newName(), maps.Clone(m.now)
	m.primary.Must("snap", "create", modelDir+snapshot)
	m.write()
	m.backUp()
	for name := range then {
		m.primary.MustUnused("snap", "rollback", modelDir+"/"+name+snapshot)
	}
	m.now = then
}

// commit replaces an image by its clone, of which there is a backup.
func (m *backupModel) commit() {
	name, path := m.pick()
	snapshot, clone := path+"@"+m.newName(), m.newName()
	m.primary.Must("snap", "create", snapshot)
	m.primary.Must("snap", "protect", snapshot)
	m.primary.Must("clone", snapshot, clone)
	m.now[clone] = bytes.Clone(m.now[name])
	copy(m.now[clone], m.primary.WriteNoise(m.random, modelDir+"/"+clone, 0, 70<<10))
	m.backUp()
	// A commit refuses a clone that has a snapshot with the name of one of its parent's.
	m.primary.Must("snap", "remove", modelDir+"/"+clone+"@"+harness.Query[[]api.Snapshot](m.primary, "snap", "list", modelDir+"/"+clone)[0].Snapshot)
	m.primary.MustUnused("commit", modelDir+"/"+clone, "--pivot", "--yes")
	m.now[name] = m.now[clone]
	delete(m.now, clone)
}

func (m *backupModel) kill() {
	m.write()
	job := harness.Query[api.Job](m.primary, harness.InVault("create", modelDir, "--bandwidth", "256KiB")...)
	killDuring(m.primary, modelDir, 1)
	if slices.ContainsFunc(harness.Query[[]api.Backup](m.primary, harness.InVault("list")...), func(b api.Backup) bool { return b.ID == job.ID }) {
		m.backups[job.ID] = maps.Clone(m.now)
	}
}

func (m *backupModel) failOver() {
	m.primary.MustUnused("mirror", "demote", modelDir)
	m.replica.Promote(modelDir)
	m.primary, m.replica = m.replica, m.primary
}

// loseThePrimary continues from an earlier state than the last backup has. The former primary is resynced.
func (m *backupModel) loseThePrimary() {
	harness.AwaitLevel(m.t, m.primary, m.replica, modelDir)
	then := maps.Clone(m.now)
	m.replica.Terminate()
	m.write()
	m.backUp()
	m.primary.Kill()
	m.primary, m.replica, m.now = m.replica, m.primary, then
	m.primary.Start()
	m.primary.MustUnless("the copy opens", "mirror", "promote", "--force", modelDir)
	m.replica.Start()
	m.replica.MustUnless("the copy opens", "mirror", "demote", modelDir)
	m.replica.AwaitState(modelDir, "split_brain")
	m.replica.MustUnless("the demotion is under way", "mirror", "resync", modelDir)
	harness.AwaitLevel(m.t, m.primary, m.replica, modelDir)
}

func (m *backupModel) remove() {
	// A schedule may replace its last backup at any time, which the model would not know.
	ids := slices.DeleteFunc(slices.Sorted(maps.Keys(m.backups)), func(id string) bool { return id == m.scheduled[m.primary] || id == m.scheduled[m.namesake] })
	id := ids[m.random.IntN(len(ids))]
	m.replica.Must(harness.InVault("remove", id)...)
	for _, s := range []*harness.Site{m.primary, m.namesake} { // by themselves they would learn of it in some minutes
		s.Must(harness.InVault("prune")...)
	}
	delete(m.backups, id)
}

// swapNames gives each of two images the other's name.
func (m *backupModel) swapNames() {
	names := slices.Sorted(maps.Keys(m.now))
	a, b := names[0], names[1]
	for _, step := range [][2]string{{a, "swapping"}, {b, a}, {"swapping", b}} {
		m.primary.MustUnused("image", "rename", modelDir+"/"+step[0], step[1])
	}
	m.now[a], m.now[b] = m.now[b], m.now[a]
}

// removeWithSnapshots removes an image that has no clones.
func removeWithSnapshots(s *harness.Site, path string) {
	for _, one := range harness.Query[[]api.Snapshot](s, "snap", "list", path) {
		if one.Protected {
			s.Must("snap", "unprotect", path+"@"+one.Snapshot)
		}
		s.Run("snap", "remove", path+"@"+one.Snapshot) // its schedule may have been faster
	}
	s.MustUnused("image", "remove", path)
}

// reuseName replaces an image by an empty one of its name.
func (m *backupModel) reuseName() {
	name, path := m.pick()
	removeWithSnapshots(m.primary, path)
	m.primary.CreateImage(path, "1MiB")
	m.now[name] = make([]byte, 1<<20)
}

// backUpANamesake makes the newest backup of the directory's name one of another directory, which is new each time.
func (m *backupModel) backUpANamesake() {
	name, path := m.pick()
	if old, _ := harness.Try[[]api.Image](m.namesake, "image", "list", modelDir); len(old) > 0 {
		removeWithSnapshots(m.namesake, modelDir+"/"+old[0].Image)
		m.namesake.MustUnused("dir", "remove", modelDir)
	}
	m.namesake.EnsurePool("vms")
	m.namesake.MustUnless("the old directory goes", "image", "create", path, "--size", "64KiB")
	m.namesake.Must("schedule", "create", modelDir, "s", harness.LeapDay, "--backup=vault", "--backup-keep-last=1")
	m.runSchedule(m.namesake, disks{name: m.namesake.WriteNoise(m.random, path, 0, 64<<10)})
}

// restoreTheSite returns the primary to its archive, after backups of writes that it then has never made.
func (m *backupModel) restoreTheSite() {
	m.replica.Terminate()
	m.primary.Terminate()
	restore, then := m.primary.BackUp(m.t), maps.Clone(m.now)
	m.primary.Start()
	for range 10 {
		m.write()
	}
	m.backUp()
	m.runSchedule(m.primary, m.now)
	m.primary.Terminate()
	restore()
	m.now = then
	m.primary.Start()
	m.replica.Start()
	harness.AwaitLevel(m.t, m.primary, m.replica, modelDir)
}

// runSchedule demands that a site's schedule makes a backup, and that the status names it.
func (m *backupModel) runSchedule(s *harness.Site, content disks) {
	id := s.RunAndAwaitBackup(modelDir).ID
	m.backups[id], m.scheduled[s] = maps.Clone(content), id
	if last := m.protecting(s); !slices.Contains(last, id) {
		m.t.Fatalf("the status of %s names %v, and not %s", s.Name, last, id)
	}
}

// protecting returns the IDs of the backups that a site's status names as the last good ones.
func (m *backupModel) protecting(s *harness.Site) (ids []string) {
	for _, d := range harness.Query[struct{ Directories []overview.Row }](s, "status", "--all").Directories {
		for _, b := range d.Backups {
			if b.ID != "" && !b.Overdue {
				ids = append(ids, b.ID)
			}
		}
	}
	return ids
}

// demandProtection restores each backup that a status names.
func (m *backupModel) demandProtection() {
	for _, id := range slices.Concat(m.protecting(m.primary), m.protecting(m.replica), m.protecting(m.namesake)) {
		m.demandRestore(m.namesake, id)
	}
}

// demandRestore restores a backup into a new directory, and compares that with the model.
func (m *backupModel) demandRestore(at *harness.Site, id string) {
	dir := "restored/" + m.newName()
	at.Must(harness.InVault("restore", id, dir, "--wait")...)
	if got, want := at.ImageNames(dir), slices.Sorted(maps.Keys(m.backups[id])); !slices.Equal(got, want) {
		m.t.Fatalf("backup %s has %v, want %v", id, got, want)
	}
	for name, want := range m.backups[id] {
		if !bytes.Equal(at.ReadAll(dir+"/"+name), want) {
			m.t.Errorf("%s differs in backup %s", name, id)
		}
	}
}

// moveToBucket puts an empty vault into a real S3 server, through a proxy that throttles some requests, loses others, and
// loses the answers to still others.
func moveToBucket(v harness.Vault) {
	target, err := url.Parse(versitygw.Start(v.T, "tester", "secret"))
	if err != nil {
		v.T.Fatal(err)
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
	v.T.Cleanup(proxy.Close)
	text := "url: s3://backups/model\nendpoint: " + proxy.URL + "\naccess_key: tester\nsecret_key: secret\npassword: open sesame\n"
	if err := os.WriteFile(v.File, []byte(text), 0o600); err != nil {
		v.T.Fatal(err)
	}
}

// TestBackupsEqualTheModel makes a backup after each thing that can happen to a directory, in a random order. After each,
// what a status calls the last good backup is restored. At the end an empty site restores all of them.
// The repository is in versitygw if that is available, and else in a folder.
func TestBackupsEqualTheModel(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	m, v := newBackupModel(t)
	east, west := m.primary, m.replica
	east.Must("schedule", "create", modelDir, "s", harness.LeapDay, "--keep-last=2", "--backup=vault")
	m.backUp()
	steps := []func(){
		m.backUpAtTheReplica, m.rename, m.resize, m.rollBack, m.commit, m.kill, m.failOver, m.loseThePrimary, m.remove,
		m.swapNames, m.reuseName, m.backUpANamesake, m.restoreTheSite,
	}
	for range 2 {
		for _, i := range m.random.Perm(len(steps)) {
			t.Log("step", i)
			steps[i]()
			m.demandProtection()
			m.write()
			m.backUp()
			m.runSchedule(m.primary, m.now)
		}
	}
	east.Kill()
	west.Kill()

	north := harness.StartSite(t, "north", v.Flag())
	north.Must(harness.InVault("verify")...)
	listed := harness.Query[[]api.Backup](north, harness.InVault("list")...)
	if len(listed) != len(m.backups) {
		t.Fatalf("%d backups, want %d", len(listed), len(m.backups))
	}
	for _, b := range listed {
		m.demandRestore(north, b.ID)
	}
}

func newBackupModel(t *testing.T) (*backupModel, harness.Vault) {
	v := harness.NewVault(t)
	if versitygw.Available() {
		moveToBucket(v)
	}
	east, west := harness.StartSite(t, "east", v.Flag()), harness.StartSite(t, "west", v.Flag())
	harness.Peers(t, "vms", east, west)
	east.Must(harness.InVault("init", "--chunk-size", "32KiB")...)
	m := &backupModel{t: t, random: seeded.Rand(t), primary: east, replica: west, now: disks{}, backups: map[string]disks{}, scheduled: map[*harness.Site]string{}}
	for _, objectSize := range []string{"8KiB", "256KiB"} {
		name := m.newName()
		east.CreateImage(modelDir+"/"+name, "1MiB", "--object-size", objectSize)
		m.now[name] = east.WriteNoise(m.random, modelDir+"/"+name, 0, 1<<20)
	}
	west.Must("mirror", "add", modelDir)
	harness.AwaitLevel(t, east, west, modelDir)
	m.namesake = harness.StartSite(t, "south", v.Flag())
	return m, v
}

// TestBackupsEqualTheModelWhenContinuous is the same for moments. The schedule of a tree ships at the primary and at the
// replica. After each step, the moments that both call current are restored, and at the end all of those again.
func TestBackupsEqualTheModelWhenContinuous(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	m, v := newBackupModel(t)
	for _, s := range []*harness.Site{m.primary, m.replica} {
		s.ShipContinuously("vms/...")
	}
	steps := []func(){m.rename, m.resize, m.rollBack, m.commit, m.kill, m.failOver, m.loseThePrimary, m.swapNames, m.reuseName}
	var moments []string
	for _, i := range m.random.Perm(len(steps)) {
		t.Log("step", i)
		steps[i]()
		m.write()
		m.namesake.Must(harness.InVault("prune")...)
		harness.AwaitLevel(t, m.primary, m.replica, modelDir)
		for _, s := range []*harness.Site{m.primary, m.replica} {
			id := s.AwaitShipped(modelDir)
			m.backups[id], moments = maps.Clone(m.now), append(moments, id)
			m.demandRestore(m.namesake, id)
		}
	}
	m.primary.Kill()
	m.replica.Kill()

	north := harness.StartSite(t, "north", v.Flag())
	north.Must(harness.InVault("verify")...)
	north.Must(harness.RestoreLatest("vms", "--wait")...)
	for name, want := range m.now {
		if !bytes.Equal(north.ReadAll(modelDir+"/"+name), want) {
			t.Errorf("%s differs at the latest moment", name)
		}
	}
	for _, id := range moments {
		m.demandRestore(north, id)
	}
}
