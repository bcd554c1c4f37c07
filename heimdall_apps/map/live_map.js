// The page of `heimdall map`: draws on NiceGUI's Leaflet map and shows the panels beside it.
//
// The server sends changes; the return value of `update` tells it what has arrived, so that nothing piles up for a slow
// page. Names come from messages, so they are always inserted as text, never as HTML.

const SILENT_AFTER_S = 8;
const QUIET_AFTER_S = 10;
const FRAME_S = 0.1;
const SPEEDS = [1, 10, 60, 600];
const TOWN_ZOOM = 11;
const THEME = "heimdall-map-theme";
// The cookie has taken over from the link's token, which must not end up in a copied link.
if (new URLSearchParams(location.search).has("token")) history.replaceState(null, "", location.pathname + location.hash);

const FIRST_SERVER = `heimdall-map-started ${location.pathname}`;
const INKS = { light: { ink: "#111", paper: "#fff" }, dark: { ink: "#fff", paper: "#26303a" } };

let lib; // The exports of static/index.js, whose address is known only once the page runs.

const now_s = () => Date.now() / 1000;

export default {
  template: `
    <div class="map-overlay">
      <div class="map-banners">
        <p v-if="banner" class="map-banner" :class="banner.kind" role="alert">{{ banner.text }}</p>
        <p v-if="missed && dismissed !== panel.gaps" class="map-banner quiet missed" role="alert">
          {{ missed }} <button @click="dismissed = panel.gaps">Dismiss</button>
        </p>
      </div>
      <button ref="menu" class="map-menu" :aria-expanded="open ? 'true' : 'false'" aria-controls="map-side" @click="open = !open">
        {{ open ? "✕ Close" : "☰ Results" }}
      </button>
      <section id="map-side" class="map-side" :class="{ open, detailed: details }" aria-label="Results" @keydown.esc="details ? closeDetails() : closeSide()">
        <header class="map-head">
          <h1>Heimdall</h1>
          <button :aria-pressed="dark ? 'true' : 'false'" @click="paint(!dark, true)">{{ dark ? "☀ Light" : "☾ Dark" }}</button>
        </header>
        <p class="map-link" :class="panel.well ? 'well' : 'ill'">{{ panel.status }}</p>
        <p v-if="since" class="map-since" :class="restarted ? 'map-gap' : 'map-note'">{{ since }}</p>
        <p v-if="panel.gap" class="map-gap">{{ panel.gap }}</p>
        <p class="map-counts">{{ counts }}</p>
        <section v-if="details" ref="details" class="map-details" aria-labelledby="map-details-head">
          <div class="map-row">
            <h2 id="map-details-head" ref="detailsHead" tabindex="-1">{{ details.title }}</h2>
            <button v-for="step in details.steps" :key="step.name" :aria-disabled="!step.possible" @click="stepBy(step.by)">{{ step.name }}</button>
            <button aria-label="Close the details" @click="closeDetails">✕</button>
          </div>
          <table class="fix-details">
            <tbody><tr v-for="[label, text] in details.rows"><th scope="row">{{ label }}</th><td>{{ text }}</td></tr></tbody>
          </table>
        </section>
        <div v-if="frames.length > 1" class="map-row map-frames" role="group" aria-label="Coordinates to show">
          <span>Coordinates</span>
          <button v-for="name in frames" :key="name" :aria-pressed="frame === name" @click="showFrame(name)">{{ frameLabel(name) }}</button>
        </div>
        <div class="map-row" role="group" aria-label="Ellipses to draw">
          <span>Ellipses</span>
          <button v-for="which in ['newest', 'all', 'none']" :key="which" :aria-pressed="ellipses === which ? 'true' : 'false'" @click="showEllipses(which)">{{ which }}</button>
        </div>
        <form v-if="!frame" class="map-row" role="search" @submit.prevent="goToPlace(found[0])">
          <input v-model="sought" type="search" placeholder="Find a place" aria-label="Find a place" />
        </form>
        <ul v-if="found.length" class="map-found">
          <li v-for="place in found"><button @click="goToPlace(place)">{{ place.name }}, {{ place.country }}</button></li>
        </ul>
        <p v-else-if="sought.trim()" class="map-note map-not-found" role="status">No town of 30,000 people or more has a name that begins with “{{ sought.trim() }}”</p>
        <section class="map-sessions" aria-labelledby="map-sessions-head">
          <h2 id="map-sessions-head">Sessions</h2>
          <div class="map-row">
            <input v-model="filter" type="search" placeholder="Filter by name" aria-label="Filter sessions by name" @input="redraw" />
            <button v-if="hidden.length || filter" @click="showAll">Show all</button>
          </div>
          <table v-if="listed.length">
            <thead><tr><th scope="col">Shown</th><th scope="col">Session</th><th scope="col">Fixes</th><th scope="col">Last</th><th scope="col">Follow</th></tr></thead>
            <tbody>
              <tr v-for="row in listed" :key="row.id">
                <td><input type="checkbox" :checked="!hidden.includes(row.id)" :aria-label="'Show ' + row.name" @change="toggle(row.id)" /></td>
                <td>
                  <span class="dot" :class="{ hollow: row.doubtful }" :style="{ color: row.colour }"></span>
                  <button class="text" :title="row.publisher ? 'of ' + row.publisher : ''" @click="goTo(row.id)">{{ row.name }}</button>
                  <span v-if="row.doubtful" class="map-doubt" title="The newest fix is doubtful">doubtful</span>
                </td>
                <td>{{ row.fixes }}</td>
                <td>{{ row.last }}</td>
                <td><button :aria-pressed="followed === row.id ? 'true' : 'false'" :aria-label="'Follow ' + row.name" @click="follow(row.id)">◎</button></td>
              </tr>
            </tbody>
          </table>
          <p v-else class="map-note">{{ filter ? "No session matches" : "No fix yet" }}</p>
        </section>
        <section v-if="panel.errors.length" class="map-errors" aria-labelledby="map-errors-head">
          <h2 id="map-errors-head">Errors</h2>
          <table>
            <thead><tr><th scope="col">Job</th><th scope="col">Error</th><th scope="col">Last</th></tr></thead>
            <tbody>
              <tr v-for="row in panel.errors" :key="row.id">
                <td><button class="text" @click="showProblem(row)">{{ row.job }}</button><span v-if="row.session">session {{ row.session }}</span></td>
                <td>{{ row.error }}</td>
                <td>{{ row.last }}</td>
              </tr>
            </tbody>
          </table>
        </section>
        <section class="map-workers" aria-labelledby="map-workers-head">
          <h2 id="map-workers-head">Workers</h2>
          <table v-if="panel.workers.length">
            <thead><tr><th scope="col">Worker</th><th scope="col">State</th><th scope="col">Serves</th><th scope="col">Heard</th></tr></thead>
            <tbody><tr v-for="row in panel.workers" :key="row.id"><td>{{ row.worker }}</td><td>{{ row.state }}</td><td>{{ row.serves }}</td><td>{{ row.heard }}</td></tr></tbody>
          </table>
          <p v-if="panel.note" class="map-note">{{ panel.note }}</p>
        </section>
        <section v-if="panel.models.length" class="map-models" aria-labelledby="map-models-head">
          <h2 id="map-models-head">Models</h2>
          <table>
            <thead><tr><th scope="col">Model</th><th scope="col">Results</th><th scope="col">Last</th></tr></thead>
            <tbody><tr v-for="row in panel.models" :key="row.id"><td>{{ row.model }}</td><td>{{ row.results }}</td><td>{{ row.last }}</td></tr></tbody>
          </table>
        </section>
        <section aria-labelledby="map-files-head">
          <h2 id="map-files-head">Export and replay</h2>
          <div class="map-row">
            <button @click="exportAs('geojson')">GeoJSON</button>
            <button @click="exportAs('csv')">CSV</button>
            <button :disabled="Boolean(replayed || frame)" @click="exportAs('cot')">CoT</button>
            <button @click="copyView">Link to this view</button>
          </div>
          <div class="map-row">
            <label class="map-file">Replay a file of results
              <input type="file" accept=".geojsonl,.geojsons,.geojson,.json" @change="openFile" />
            </label>
            <button v-if="replayed" @click="closeFile">Back to live results</button>
          </div>
          <p v-if="notice" class="map-note" role="status">{{ notice }}</p>
        </section>
      </section>
      <section class="map-time" aria-label="Time">
        <button :aria-label="playing ? 'Pause' : 'Play'" @click="play">{{ playing ? "❚❚" : "▶" }}</button>
        <button :aria-label="'Speed, now ' + speed + ' times'" @click="nextSpeed">{{ speed }}×</button>
        <input type="range" min="0" max="1000" :value="position" aria-label="Show captures until" :aria-valuetext="timeText" @input="moveTo" />
        <output>{{ timeText }}</output>
        <button :aria-pressed="until_s === null ? 'true' : 'false'" @click="goLive">{{ replayed ? "All" : "Live" }}</button>
      </section>
      <dialog ref="problem" class="map-problem" aria-labelledby="map-problem-head">
        <h2 id="map-problem-head">Why there is no position</h2>
        <p v-for="line in problem">{{ line }}</p>
        <div class="map-row"><button @click="copyProblem">Copy</button><button autofocus @click="$refs.problem.close()">Close</button></div>
      </dialog>
    </div>`,
  props: { mapId: Number, files: String, tiles: String, attribution: String, metresPerDegree: Array, columns: Object },

  data() {
    return {
      seen: 0,
      counts: "",
      panel: { status: "connecting", well: false, note: "", trouble: null, quiet_s: null, workers: [], models: [], errors: [] },
      restarted: false,
      dismissed: null,
      sessions: [],
      hidden: [],
      filter: "",
      followed: null,
      frame: "",
      frames: [],
      ellipses: "newest",
      details: null,
      sought: "",
      found: [],
      until_s: null,
      span_s: [0, 0],
      playing: false,
      speed: 1,
      replayed: "",
      problem: [],
      notice: "",
      banner: null,
      dark: false,
      open: false,
    };
  },

  computed: {
    listed() {
      return this.sessions.filter((session) => this.matches(session.name));
    },
    position() {
      const [first, last] = this.span_s;
      return this.until_s === null || last <= first ? 1000 : Math.round((1000 * (this.until_s - first)) / (last - first));
    },
    timeText() {
      if (this.until_s === null) return this.replayed ? `all of ${this.replayed}` : "live";
      return lib.instant(this.until_s);
    },
    since() {
      if (!this.panel.started_s) return "";
      const started = lib.instant(Math.floor(this.panel.started_s));
      const earlier = this.panel.has_history ? "Of earlier results, the latest are shown" : "Earlier results are not shown";
      return `The map ${this.restarted ? "was restarted" : "started"} at ${started}. ${earlier}`;
    },
    missed() {
      return this.panel.gap || (this.restarted ? this.since : "");
    },
  },

  watch: {
    sought() {
      this.findPlace();
    },
    // A page reloads itself when its server has restarted. Only the tab's storage remembers the server before.
    "panel.started_s"(started_s) {
      if (!sessionStorage.getItem(FIRST_SERVER)) sessionStorage.setItem(FIRST_SERVER, started_s);
      this.restarted = sessionStorage.getItem(FIRST_SERVER) !== String(started_s);
    },
  },

  methods: {
    // Runs when the map is ready. The server asks again until it is answered.
    start() {
      this.started ??= this.begin().catch((error) => {
        this.started = null;
        throw error;
      });
      return this.started;
    },

    // Leaflet's objects are kept out of Vue's reactive data, because proxies break them.
    async begin() {
      const at = window.path_prefix + this.files;
      lib = await import(`${at}/index.js`);
      const map = getElement(this.mapId).map;
      const plane = new lib.Plane(map, this.metresPerDegree);
      const own = { map, plane, live: new Map(), file: null, selected: null, opener: null, heard_s: now_s() };
      this.own = own;
      own.view = new lib.View(plane, () => (this.followed = null));
      own.world = new lib.World(plane, { tiles: this.tiles, attribution: this.attribution, receivers: () => own.receivers.positions() });
      own.receivers = new lib.Receivers(plane, (receiver, point) => this.select((point && own.layer.nearest(point)) ?? receiver));
      own.ellipses = new lib.Ellipses(plane, (fix, event) => this.select(own.layer.nearest(event.containerPoint) ?? fix));
      own.layer = lib.makeFixLayer({
        sessions: () => this.drawn().values(),
        newest: this.newestOf,
        age_s: this.ageOf,
        colours: () => (this.dark ? INKS.dark : INKS.light),
      });
      own.layer.addTo(map);
      own.world.load(`${at}/basemap/world.geojson`, `${at}/basemap/places.json`).then(this.findPlace);
      lib.addTools(plane, this.showEverything);
      this.listen(map);
      const chosen = localStorage.getItem(THEME);
      this.paint(chosen ? chosen === "dark" : matchMedia("(prefers-color-scheme: dark)").matches, false);
      this.readView();
      own.clock = setInterval(() => this.tick(), 1000);
      return true;
    },

    listen(map) {
      new ResizeObserver(() => map.invalidateSize()).observe(map.getContainer());
      map.on("moveend", () => this.drawEllipses());
      map.on("click", (event) => {
        const fix = this.own.layer.nearest(event.containerPoint);
        if (fix) this.select(fix);
      });
      map.on("mousemove", (event) => {
        map.getContainer().style.cursor = this.own.layer.nearest(event.containerPoint) ? "pointer" : "";
      });
    },

    // --- Updates from the server ------------------------------------------------------------------------------------

    update(news, panel) {
      this.own.heard_s = now_s();
      if (panel) this.panel = JSON.parse(panel);
      if (news) this.take(JSON.parse(news));
      this.tellBanner();
      return this.seen;
    },

    take(news) {
      const { map, live } = this.own;
      for (const id of live.keys()) if (!Object.hasOwn(news.sessions, id)) this.drop(id);
      for (const [id, heading] of Object.entries(news.sessions)) {
        if (!live.has(id)) live.set(id, new lib.Session(id, heading, this.shownOf));
        live.get(id).dropBelow(heading.first);
        live.get(id).heard_s = now_s() - heading.age_s;
      }
      for (const fix of news.fixes) {
        fix.arrived_s += now_s() - news.now_s; // From the server's clock to this one.
        live.get(fix.session)?.add(map, fix);
      }
      if (news.receivers) this.drawReceivers(news.receivers);
      this.seen = news.change;
      if (!this.own.file) this.changed(news.fixes.length > 0 || news.receivers !== null);
    },

    drop(id) {
      this.own.live.delete(id);
      this.hidden = this.hidden.filter((hiddenId) => hiddenId !== id);
      if (this.followed === id) this.followed = null;
    },

    // Update the frames, the time range, the map and the view after the data changed.
    changed(grew) {
      const sessions = [...this.drawn().values()];
      this.frames = [...new Set(sessions.flatMap((session) => [...session.frames]))].sort();
      if (this.frames.length && !this.frames.includes(this.frame)) this.setFrame(this.frames[0]);
      const ends = sessions.filter((session) => session.fixes.length).map(({ fixes }) => [fixes[0].time_s, fixes.at(-1).time_s]);
      this.span_s = ends.length ? [Math.min(...ends.map(([first]) => first)), Math.max(...ends.map(([, last]) => last))] : [0, 0];
      this.redraw();
      if (this.followed && grew) this.keepFollowed();
      else if (this.own.view.fits && grew) this.fit();
    },

    redraw() {
      if (this.own.selected?.owner && !this.isShown(this.own.selected)) this.unselect();
      this.own.layer.redraw();
      this.drawEllipses();
      this.tellSessions();
      this.tellDetails();
    },

    // --- What is shown ----------------------------------------------------------------------------------------------

    drawn() {
      return this.own.file ?? this.own.live;
    },

    matches(name) {
      return name.toLowerCase().includes(this.filter.trim().toLowerCase());
    },

    isVisible(session) {
      return this.drawn().get(session.id) === session && !this.hidden.includes(session.id) && this.matches(session.label);
    },

    // This also holds for a fix that newer ones have pushed out, so that its details stay open while they are read.
    isShown(fix) {
      return this.isVisible(fix.owner) && fix.frame === this.frame && fix.time_s <= (this.until_s ?? Infinity);
    },

    shownOf(session) {
      return this.isVisible(session) ? this.untilNow(session.inFrame(this.frame)) : [];
    },

    untilNow(fixes) {
      return this.until_s === null ? fixes : fixes.slice(0, lib.upTo(fixes, this.until_s));
    },

    // Live fixes are as new as their arrival, however old their recordings are. A replay goes by capture time.
    isLive() {
      return this.until_s === null && !this.own.file;
    },

    newestOf(fixes) {
      return this.isLive() ? fixes.reduce((fix, other) => (other.number > fix.number ? other : fix), fixes[0]) : fixes.at(-1);
    },

    ageOf(fix) {
      return this.isLive() ? now_s() - fix.arrived_s : (this.until_s ?? this.span_s[1]) - fix.time_s;
    },

    showEllipses(which) {
      this.ellipses = which;
      this.drawEllipses();
    },

    drawEllipses() {
      const { ellipses, selected } = this.own;
      const shown = [...this.drawn().values()].map((session) => session.shown()).filter((fixes) => fixes.length);
      ellipses.draw({
        earlier: this.ellipses === "all" ? shown.flat() : [],
        newest: this.ellipses === "none" ? [] : shown.map(this.newestOf),
        selected: selected?.owner ? selected : null,
      });
      this.counts = [
        lib.counted(this.own.receivers.markers.size, "receiver", "receivers"),
        lib.counted(shown.length, "session", "sessions"),
        lib.counted(shown.reduce((sum, fixes) => sum + fixes.length, 0), "fix", "fixes"),
        lib.counted(ellipses.count(), "ellipse", "ellipses"),
      ].join(" · ");
    },

    drawReceivers(receivers) {
      this.own.receivers.draw(receivers);
      this.own.world.drawPlaces();
    },

    // --- Coordinate frames ------------------------------------------------------------------------------------------

    frameLabel(frame) {
      if (frame === lib.WORLD) return "world";
      return frame === "0,0" ? "local metres" : `local metres near ${frame.replace(",", ", ")}`;
    },

    showFrame(frame) {
      if (frame === this.frame) return;
      this.setFrame(frame);
      this.changed(true);
    },

    setFrame(frame) {
      this.frame = this.own.plane.frame = frame;
      [this.followed, this.sought] = [null, ""];
      this.unselect();
      this.own.receivers.draw();
      this.own.world.drawView();
      this.own.view.release();
    },

    showFrameOf(session) {
      if (session.frames.size && !session.frames.has(this.frame)) this.showFrame(this.newestOf(session.fixes).frame);
    },

    // --- Sessions ---------------------------------------------------------------------------------------------------

    tellSessions() {
      const rows = [...this.drawn().values()].map((session) => ({
        id: session.id,
        name: session.label,
        publisher: session.publisher,
        colour: session.colour,
        fixes: session.fixes.length,
        doubtful: Boolean(this.newestOf(this.untilNow(session.fixes))?.doubtful),
        last: this.own.file ? "" : lib.ago(now_s() - session.heard_s),
      }));
      this.sessions = rows.sort((row, other) => row.name.localeCompare(other.name) || row.id - other.id);
    },

    toggle(id) {
      this.hidden = this.hidden.includes(id) ? this.hidden.filter((hiddenId) => hiddenId !== id) : [...this.hidden, id];
      this.redraw();
    },

    showAll() {
      [this.hidden, this.filter] = [[], ""];
      this.redraw();
    },

    follow(id) {
      const follows = this.followed !== id;
      if (follows) this.showFrameOf(this.drawn().get(id));
      this.followed = follows ? id : null;
      this.keepFollowed();
    },

    keepFollowed() {
      const fix = this.newestOf(this.drawn().get(this.followed)?.shown() ?? []);
      if (fix) this.own.view.centre(fix.at);
    },

    async goTo(id) {
      const session = this.drawn().get(id);
      this.showFrameOf(session);
      const shown = session.shown();
      if (!shown.length) return;
      await this.select(this.newestOf(shown));
      this.own.view.show(this.positionsOf(shown));
    },

    // --- Details ----------------------------------------------------------------------------------------------------

    // Show the details of a fix or a receiver, and take the keyboard there. Only a fix has an `owner`.
    async select(subject) {
      if (!this.$refs.details?.contains(document.activeElement)) this.own.opener = document.activeElement;
      this.own.selected = subject;
      this.open = true;
      this.redraw();
      await this.$nextTick();
      this.$refs.details?.scrollIntoView({ block: "nearest" });
      this.$refs.detailsHead?.focus({ preventScroll: true });
      this.own.map.invalidateSize(); // On a phone, the drawer has just taken half of the map's place.
      this.own.view.reveal(subject.at);
    },

    neighbour(by) {
      const shown = this.own.selected.owner.shown();
      return shown[shown.indexOf(this.own.selected) + by];
    },

    stepBy(by) {
      const fix = this.neighbour(by);
      if (!fix) return;
      this.own.selected = fix;
      this.redraw();
      this.own.view.reveal(fix.at);
    },

    unselect() {
      this.own.selected = this.details = null;
    },

    closeDetails() {
      this.unselect();
      this.drawEllipses();
      if (!this.$refs.menu.offsetParent || this.$el.contains(this.own.opener)) this.own.opener.focus();
      else this.closeSide(); // On a phone, return to the map if the details were opened from there.
    },

    tellDetails() {
      const { selected } = this.own;
      if (selected) this.details = selected.owner ? this.detailsOf(selected) : { title: "Receiver", steps: [], rows: selected.rows };
    },

    // The steps are never `disabled`, because a disabled button loses the focus.
    detailsOf(fix) {
      const then = fix.age_ms === null ? "not known" : `${lib.duration(fix.age_ms / 1000)} when located`;
      return {
        title: fix.doubtful ? "Doubtful fix" : "Fix",
        steps: [["Earlier", -1], ["Later", 1]].map(([name, by]) => ({ name, by, possible: Boolean(this.neighbour(by)) })),
        rows: [
          ["Session", fix.owner.name || "none"],
          ...(fix.owner.publisher ? [["Publisher", fix.owner.publisher]] : []),
          ["Captured", fix.captured ?? "not stated"],
          ["Age", fix.captured === null ? then : `${then}; ${lib.duration(now_s() - fix.time_s)} now`],
          ...fix.rows,
        ],
      };
    },

    showProblem(row) {
      this.problem = row.lines;
      this.$refs.problem.showModal();
    },

    copyProblem() {
      lib.copy(this.problem.join("\n"));
    },

    closeSide() {
      if (!this.open) return;
      this.open = false;
      this.$refs.menu.focus();
    },

    // --- Time -------------------------------------------------------------------------------------------------------

    moveTo(event) {
      const [first, last] = this.span_s;
      const value = Number(event.target.value);
      if (value >= 1000) this.goLive();
      else this.setTime(first + ((last - first) * value) / 1000);
    },

    setTime(until_s) {
      this.until_s = until_s;
      this.redraw();
      this.tellBanner();
    },

    goLive() {
      this.stop();
      this.setTime(null);
    },

    play() {
      if (this.playing) return this.stop();
      const [first, last] = this.span_s;
      if (this.until_s === null || this.until_s >= last) this.setTime(first);
      this.playing = true;
      this.own.player = setInterval(() => {
        const next = this.until_s + this.speed * FRAME_S;
        if (next >= this.span_s[1]) this.goLive();
        else this.setTime(next);
      }, 1000 * FRAME_S);
    },

    stop() {
      this.playing = false;
      clearInterval(this.own?.player);
    },

    nextSpeed() {
      this.speed = SPEEDS[(SPEEDS.indexOf(this.speed) + 1) % SPEEDS.length];
    },

    // --- Files ------------------------------------------------------------------------------------------------------

    async openFile(event) {
      const [file] = event.target.files;
      event.target.value = "";
      if (!file) return;
      try {
        const { fixes, damaged } = lib.readResults(await file.text(), this.own.plane);
        const notes = fixes.length ? [] : ["it contains no fixes in the format of heimdall follow --geojson-seq or locate --geojson"];
        if (damaged.length) notes.push(`skipped ${lib.counted(damaged.length, "line", "lines")} of incomplete or invalid JSON, from line ${damaged[0]}`);
        if (fixes.length) this.replay(file.name, fixes);
        this.notice = notes.length ? `${file.name}: ${notes.join("; ")}` : "";
      } catch (error) {
        this.notice = `${file.name}: ${error.message}`;
      }
    },

    replay(name, fixes) {
      const sessions = new Map();
      for (const fix of fixes) {
        const heading = { name: String(fix.session_id ?? ""), publisher: fix.publisher, colour: sessions.size % lib.COLOURS.length };
        const id = JSON.stringify([heading.publisher, heading.name]);
        if (!sessions.has(id)) sessions.set(id, new lib.Session(id, heading, this.shownOf));
        sessions.get(id).add(this.own.map, fix);
      }
      this.showFile(sessions, name);
    },

    closeFile() {
      this.showFile(null, "");
    },

    // Show a file's sessions, or the live ones if there is no file. Those that were hidden or followed are not among them.
    showFile(sessions, name) {
      [this.own.file, this.replayed, this.hidden, this.followed] = [sessions, name, [], null];
      this.goLive();
      this.own.view.release();
      this.changed(true);
    },

    exportAs(kind) {
      const shown = [...this.drawn().values()].flatMap((session) => session.shown());
      const fixes = shown.filter((fix) => this.own.view.contains(fix.at));
      this.notice = fixes.length < shown.length ? `Exported the ${fixes.length} of ${shown.length} fixes that are in view` : "";
      if (!fixes.length) this.notice = "No fix is in view";
      else if (kind === "cot") this.$emit("cot", fixes.map((fix) => fix.number));
      else if (kind === "csv") lib.save(lib.asCsv(fixes, this.columns), "heimdall.csv", "text/csv");
      else {
        lib.save(lib.asGeojson(fixes), "heimdall.geojson", "application/geo+json");
        if (this.own.plane.isLocal) this.notice = "GeoJSON has only degrees, so its shapes lie near 0° N 0° E. Read the positions from x_m and y_m";
      }
    },

    // --- View -------------------------------------------------------------------------------------------------------

    copyView() {
      const { lat, lng } = this.own.map.getCenter();
      const place = [lat, lng].map((degrees) => degrees.toFixed(this.frame ? 8 : 5)); // A millimetre; a metre.
      location.hash = [this.own.map.getZoom(), ...place, ...(this.frame ? [this.frame] : [])].join("/");
      this.notice = lib.copy(location.href) ? "Copied" : location.href;
    },

    readView() {
      const parts = location.hash.slice(1).split("/");
      const [zoom, latitude, longitude] = parts.map(Number);
      if (![zoom, latitude, longitude].every(Number.isFinite)) return;
      if (/^-?\d+,-?\d+$/.test(parts[3])) this.setFrame(parts[3]);
      this.own.view.centre([latitude, longitude], zoom);
    },

    findPlace() {
      this.found = this.own?.world.find(this.sought) ?? [];
    },

    goToPlace(place) {
      if (!place) return;
      [this.sought, this.open, this.followed] = ["", false, null];
      this.own.view.centre(place.at, TOWN_ZOOM);
    },

    showEverything() {
      this.followed = null;
      this.own.view.release();
      this.fit();
    },

    fit() {
      const fixes = [...this.drawn().values()].flatMap((session) => this.positionsOf(session.shown()));
      this.own.view.fit(this.own.file ? fixes : fixes.concat(this.own.receivers.positions()));
    },

    // The positions that a view of a session's fixes includes: also the others that fit the newest fix.
    positionsOf(fixes) {
      return fixes.concat(this.newestOf(fixes)?.alternatives ?? []).map(({ at }) => at);
    },

    paint(dark, chosen) {
      this.dark = dark;
      document.documentElement.classList.toggle("map-dark", dark);
      if (chosen) localStorage.setItem(THEME, dark ? "dark" : "light");
      this.own.world.paint(dark);
      this.own.layer.redraw();
    },

    // --- Every second -----------------------------------------------------------------------------------------------

    tick() {
      this.tellBanner();
      this.tellSessions();
      this.tellDetails();
      if (this.isLive()) this.own.layer.redraw(); // Old fixes fade.
    },

    // Say why nothing new appears, whatever the reason.
    tellBanner() {
      const silent_s = now_s() - this.own.heard_s;
      const { trouble, quiet_s } = this.panel;
      if (this.own.file) this.banner = { kind: "told", text: `Replaying ${this.replayed}: live results are not shown` };
      else if (silent_s > SILENT_AFTER_S) this.banner = { kind: "ill", text: `The server of this page has been silent for ${lib.duration(silent_s)}: the data shown is old` };
      else if (trouble) this.banner = { kind: "ill", text: trouble };
      else if (this.until_s !== null) this.banner = { kind: "told", text: "Showing the past: press Live to see new fixes" };
      else if (quiet_s !== null && quiet_s >= QUIET_AFTER_S) this.banner = { kind: "quiet", text: `No results for ${lib.duration(quiet_s)}: nobody is publishing, or no worker takes jobs` };
      else this.banner = null;
    },
  },

  unmounted() {
    clearInterval(this.own?.clock);
    this.stop();
  },
};
