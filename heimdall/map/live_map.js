// The page of `heimdall map`: draws on NiceGUI's Leaflet map and shows the panels beside it.
//
// The server sends changes; the return value of `update` tells it what has arrived, so that nothing piles up for a slow
// page. Names come from messages, so they are always inserted as text, never as HTML.

const PADDING = [40, 40];
const CLOSEST_FIT = 13;
const SILENT_AFTER_S = 8;
const QUIET_AFTER_S = 10;
const FRAME_S = 0.1;
const SPEEDS = [1, 10, 60, 600];
const THEME = "heimdall-map-theme";

// Only the newest ellipses are filled; overlapping fills would hide everything beneath them.
const FILLED = { weight: 1.5, opacity: 0.9, fillOpacity: 0.1 };
const FAINT = { weight: 1, opacity: 0.25, fillOpacity: 0 };
const SELECTED = { weight: 3, opacity: 0.9, fillOpacity: 0.1 };

// Fixes without a session are kept apart by their publisher, so their rows need its name.
const nameOf = (session) => session.name || (session.publisher ? `(no session) of ${session.publisher}` : "(no session)");
const counted = (count, one, several) => `${count} ${count === 1 ? one : several}`;

export default {
  template: `
    <div class="map-overlay">
      <p v-if="banner" class="map-banner" :class="banner.kind" role="alert">{{ banner.text }}</p>
      <button ref="menu" class="map-menu" :aria-expanded="open ? 'true' : 'false'" aria-controls="map-side" @click="open = !open">
        {{ open ? "✕ Close" : "☰ Results" }}
      </button>
      <section id="map-side" class="map-side" :class="{ open }" aria-label="Results" @keydown.esc="closeSide">
        <header class="map-head">
          <h1>Heimdall</h1>
          <button :aria-pressed="dark ? 'true' : 'false'" @click="paint(!dark, true)">{{ dark ? "☀ Light" : "☾ Dark" }}</button>
        </header>
        <p class="map-link" :class="panel.well ? 'well' : 'ill'">{{ panel.status }}</p>
        <p v-if="panel.gap" class="map-gap" role="status">{{ panel.gap }}</p>
        <p class="map-counts">{{ counts }}</p>
        <div class="map-row" role="group" aria-label="Ellipses to draw">
          <span>Ellipses</span>
          <button v-for="which in ['newest', 'all', 'none']" :key="which" :aria-pressed="ellipses === which ? 'true' : 'false'" @click="showEllipses(which)">{{ which }}</button>
        </div>
        <form class="map-row" role="search" @submit.prevent="goToPlace(found[0])">
          <input v-model="sought" type="search" placeholder="Find a place" aria-label="Find a place" />
        </form>
        <ul v-if="found.length" class="map-found">
          <li v-for="place in found"><button @click="goToPlace(place)">{{ place.name }}, {{ place.country }}</button></li>
        </ul>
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
                <td><span class="dot" :style="{ background: row.colour }"></span><button class="text" :title="row.publisher ? 'of ' + row.publisher : ''" @click="goTo(row.id)">{{ row.name }}</button></td>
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
                <td><button class="text" @click="showProblem(row)">{{ row.job }}</button></td>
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
            <button :disabled="Boolean(replayed)" @click="exportAs('cot')">CoT</button>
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
  props: { mapId: Number, files: String, tiles: String, attribution: String },

  data() {
    return {
      seen: 0,
      counts: "",
      panel: { status: "connecting", well: false, note: "", trouble: null, quiet_s: null, workers: [], models: [], errors: [] },
      sessions: [],
      hidden: [],
      filter: "",
      followed: null,
      ellipses: "newest",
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
      const wanted = this.filter.trim().toLowerCase();
      return this.sessions.filter((session) => session.name.toLowerCase().includes(wanted));
    },
    position() {
      const [first, last] = this.span_s;
      return this.until_s === null || last <= first ? 1000 : Math.round((1000 * (this.until_s - first)) / (last - first));
    },
    timeText() {
      if (this.until_s === null) return this.replayed ? `all of ${this.replayed}` : "live";
      return new Date(1000 * this.until_s).toISOString().replace(".000", "").replace("T", " ");
    },
  },

  watch: {
    sought() {
      this.found = this.own?.world.find(this.sought) ?? [];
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
      const [fixes, world, files] = await Promise.all(["fixes", "world", "files"].map((name) => import(`${at}/${name}.js`)));
      const map = getElement(this.mapId).map;
      const own = { map, fixes, files, live: new Map(), file: null, receivers: [], rings: new Map(), fits: true, open: null };
      this.own = own;
      own.paint = L.canvas({ padding: 0.3, tolerance: 4 });
      own.layer = fixes.makeFixLayer({ sessions: () => this.drawn().values(), now_s: () => this.now_s(), ink: () => (this.dark ? "#fff" : "#111") });
      own.layer.addTo(map);
      const receivers = () => own.receivers.map((marker) => marker.getLatLng());
      own.world = new world.World(map, { tiles: this.tiles, attribution: this.attribution, receivers });
      own.world.load(`${at}/world.geojson`, `${at}/places.json`);
      this.addTools(map);
      this.listen(map);
      const chosen = localStorage.getItem(THEME);
      this.paint(chosen ? chosen === "dark" : matchMedia("(prefers-color-scheme: dark)").matches, false);
      this.readView();
      own.heard_s = performance.now() / 1000;
      own.clock = setInterval(() => this.tick(), 1000);
      return true;
    },

    listen(map) {
      map.on("dragstart", () => this.keepView());
      map.getContainer().addEventListener("wheel", () => this.keepView(), { passive: true });
      map.on("moveend", () => this.thinReceiverNames());
      map.on("popupclose", () => this.unselect());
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
      this.own.heard_s = performance.now() / 1000;
      if (panel) this.panel = JSON.parse(panel);
      if (news) this.take(JSON.parse(news));
      this.tellBanner();
      return this.seen;
    },

    take(news) {
      const { map, live, fixes } = this.own;
      for (const id of live.keys()) if (!Object.hasOwn(news.sessions, id)) this.drop(id);
      for (const [id, heading] of Object.entries(news.sessions)) {
        if (!live.has(id)) live.set(id, new fixes.Session(heading, (session) => this.shownOf(id, session)));
        live.get(id).dropBelow(heading.first);
        live.get(id).heard_s = performance.now() / 1000 - (heading.age_s ?? 0);
      }
      for (const fix of news.fixes) {
        const session = live.get(fix.session);
        if (!session) continue;
        fix.owner = session;
        session.add(map, fix);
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

    // Update the session list, the time range and the map after the data changed.
    changed(grew) {
      const now_s = performance.now() / 1000;
      const rows = [...this.drawn()].map(([id, session]) => ({
        id,
        name: nameOf(session),
        publisher: session.publisher,
        colour: session.colour,
        fixes: session.fixes.length,
        last: this.own.file ? "" : ago(now_s - session.heard_s),
      }));
      this.sessions = rows.sort((row, other) => row.name.localeCompare(other.name) || row.id - other.id);
      const ends = [...this.drawn().values()].filter((session) => session.fixes.length).map(({ fixes }) => [fixes[0].time_s, fixes.at(-1).time_s]);
      this.span_s = ends.length ? [Math.min(...ends.map(([first]) => first)), Math.max(...ends.map(([, last]) => last))] : [0, 0];
      this.redraw();
      if (this.followed && grew) this.keepFollowed();
      else if (this.own.fits && grew) this.fit(false);
    },

    drawn() {
      return this.own.file ?? this.own.live;
    },

    now_s() {
      return this.until_s ?? (this.own.file ? this.span_s[1] : Date.now() / 1000);
    },

    shownOf(id, session) {
      if (this.hidden.includes(id)) return [];
      const wanted = this.filter.trim().toLowerCase();
      if (wanted && !nameOf(session).toLowerCase().includes(wanted)) return [];
      return this.until_s === null ? session.fixes : session.fixes.slice(0, this.own.fixes.upTo(session.fixes, this.until_s));
    },

    redraw() {
      this.own.layer.redraw();
      this.drawRings();
      this.tellCounts();
    },

    // --- Sessions ---------------------------------------------------------------------------------------------------

    toggle(id) {
      this.hidden = this.hidden.includes(id) ? this.hidden.filter((hiddenId) => hiddenId !== id) : [...this.hidden, id];
      this.redraw();
    },

    showAll() {
      [this.hidden, this.filter] = [[], ""];
      this.redraw();
    },

    follow(id) {
      this.followed = this.followed === id ? null : id;
      this.own.fits = false;
      if (this.followed) this.keepFollowed();
    },

    keepFollowed() {
      const fix = this.drawn().get(this.followed)?.shown().at(-1);
      if (fix) this.own.map.panTo(fix.at, { animate: false });
    },

    goTo(id) {
      const shown = this.drawn().get(id)?.shown() ?? [];
      if (!shown.length) return;
      this.own.fits = false;
      this.open = false;
      this.own.map.fitBounds(L.latLngBounds(shown.map((fix) => fix.at)), { padding: PADDING, maxZoom: CLOSEST_FIT, animate: false });
      this.select(shown.at(-1));
    },

    // --- Ellipses ---------------------------------------------------------------------------------------------------

    showEllipses(which) {
      this.ellipses = which;
      this.drawRings();
      this.tellCounts();
    },

    drawRings() {
      const wanted = new Map();
      for (const session of this.drawn().values()) {
        const shown = session.shown();
        if (this.ellipses === "all") for (const fix of shown) wanted.set(fix, FAINT);
        if (this.ellipses !== "none" && shown.length) wanted.set(shown.at(-1), FILLED);
      }
      for (const [fix, ring] of this.own.rings) {
        if (wanted.get(fix) === ring.look) continue;
        ring.remove();
        this.own.rings.delete(fix);
      }
      for (const [fix, look] of wanted) if (!this.own.rings.has(fix)) this.own.rings.set(fix, this.ringsOf(fix, look));
    },

    ringsOf(fix, look) {
      const group = L.featureGroup();
      const style = { renderer: this.own.paint, color: fix.owner.colour, fillColor: fix.owner.colour, smoothFactor: 0, dashArray: fix.doubtful ? "4 4" : null, ...look };
      for (const { geometry } of fix.rings) L.geoJSON(geometry, { style: () => style, ...style }).addTo(group);
      if (fix.second) L.polygon(fix.second.ring, { ...style, dashArray: "4 4" }).addTo(group);
      if (fix.track && look !== FAINT) L.polygon(fix.track.ring, { ...style, dashArray: "1 5", weight: 2, fillOpacity: 0 }).addTo(group);
      group.on("click", (event) => {
        L.DomEvent.stopPropagation(event);
        this.select(this.own.layer.nearest(event.containerPoint) ?? fix);
      });
      return Object.assign(group.addTo(this.own.map), { look });
    },

    // --- Popups -----------------------------------------------------------------------------------------------------

    select(fix) {
      this.unselect();
      const age = document.createElement("span");
      const table = document.createElement("table");
      table.className = "fix-details";
      addRow(table, "Session", fix.owner.name || "none");
      if (fix.owner.publisher) addRow(table, "Publisher", fix.owner.publisher);
      addRow(table, "Captured", fix.captured ?? "not stated");
      addRow(table, "Age", age);
      for (const [label, text] of fix.rows) addRow(table, label, text);
      const content = document.createElement("div");
      content.append(this.stepButtons(fix), table);
      const { x, y } = this.own.map.getSize();
      L.popup({ maxWidth: Math.min(420, x - 60), maxHeight: Math.max(200, 0.45 * y), autoPan: true }).setLatLng(fix.at).setContent(content).openOn(this.own.map);
      this.own.open = { fix, age, rings: this.ringsOf(fix, SELECTED), lines: this.linesTo(fix) };
      this.tellAge();
    },

    // Buttons for the previous and next fix, so that the keyboard is enough.
    stepButtons(fix) {
      const row = document.createElement("div");
      row.className = "map-row";
      for (const [name, step] of [["Earlier", -1], ["Later", 1]]) {
        const shown = fix.owner.shown();
        const other = shown[shown.indexOf(fix) + step];
        const button = Object.assign(document.createElement("button"), { textContent: name, disabled: !other });
        button.addEventListener("click", () => this.select(other));
        row.append(button);
      }
      return row;
    },

    linesTo(fix) {
      const lines = L.layerGroup().addTo(this.own.map);
      for (const at of [...(fix.heard_at ?? []), ...(fix.second ? [fix.second.at] : [])]) {
        L.polyline([fix.at, at], { renderer: this.own.paint, color: fix.owner.colour, weight: 1, dashArray: "4 4", interactive: false }).addTo(lines);
      }
      return lines;
    },

    unselect() {
      this.own.open?.rings.remove();
      this.own.open?.lines.remove();
      this.own.open = null;
    },

    tellAge() {
      if (!this.own.open) return;
      const { fix, age } = this.own.open;
      const then = fix.age_ms === null ? "not known" : `${duration(fix.age_ms / 1000)} when located`;
      age.textContent = fix.captured === null ? then : `${then}; ${duration(Date.now() / 1000 - fix.time_s)} now`;
    },

    showProblem(row) {
      this.problem = row.lines;
      this.$refs.problem.showModal();
    },

    copyProblem() {
      copy(this.problem.join("\n"));
    },

    closeSide() {
      if (!this.open) return;
      this.open = false;
      this.$refs.menu.focus();
    },

    // --- Receivers --------------------------------------------------------------------------------------------------

    drawReceivers(places) {
      for (const marker of this.own.receivers) marker.remove();
      this.own.receivers = places.map(({ id, at, altitude_m }) => {
        const icon = L.divIcon({ className: "receiver", iconSize: [24, 24], html: "▲" });
        const label = Object.assign(document.createElement("span"), { textContent: id });
        const table = document.createElement("table");
        table.className = "fix-details";
        addRow(table, "Receiver", id);
        addRow(table, "Position", `${at[0].toFixed(6)}° ${at[1].toFixed(6)}°`);
        if (altitude_m !== null) addRow(table, "Altitude", `${altitude_m} m`);
        const marker = L.marker(at, { icon, title: `Receiver ${id}`, zIndexOffset: -1000 }).bindPopup(table);
        // Names that are always shown lie beneath the fixes, so that they hide none.
        const permanent = places.length <= 40;
        const pane = permanent ? "places" : "tooltipPane";
        marker.bindTooltip(label, { permanent, pane, direction: "right", offset: [6, 0], className: "receiver-name" });
        return marker.addTo(this.own.map);
      });
      this.thinReceiverNames();
      this.own.world.drawPlaces();
    },

    // Hide each name that would print over an earlier one. The marker's own title still gives it.
    thinReceiverNames() {
      const labels = this.own.receivers.map((marker) => marker.getTooltip().getElement()).filter((label) => label?.isConnected);
      const boxes = labels.map((label) => label.getBoundingClientRect());
      const shown = [];
      for (const [index, box] of boxes.entries()) {
        const covers = shown.some((other) => box.left < other.right && other.left < box.right && box.top < other.bottom && other.top < box.bottom);
        labels[index].style.visibility = covers ? "hidden" : "";
        if (!covers) shown.push(box);
      }
    },

    // --- Time -------------------------------------------------------------------------------------------------------

    moveTo(event) {
      const [first, last] = this.span_s;
      const value = Number(event.target.value);
      this.setTime(value >= 1000 ? null : first + ((last - first) * value) / 1000);
    },

    setTime(until_s) {
      this.until_s = until_s;
      this.redraw();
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
        if (next >= this.span_s[1]) this.stop();
        this.setTime(Math.min(next, this.span_s[1]));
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
        this.replay(file.name, this.own.files.readResults(await file.text()));
        this.notice = "";
      } catch (error) {
        this.notice = `${file.name}: ${error.message}`;
      }
    },

    replay(name, found) {
      const sessions = new Map();
      for (const fix of found) {
        const id = String(fix.session_id ?? "");
        if (!sessions.has(id)) {
          const heading = { name: id, publisher: null, colour: sessions.size % this.own.fixes.COLOURS.length };
          sessions.set(id, new this.own.fixes.Session(heading, (session) => this.shownOf(id, session)));
        }
        fix.owner = sessions.get(id);
        fix.owner.add(this.own.map, fix);
      }
      this.own.fits = true;
      this.showFile(sessions, name);
    },

    closeFile() {
      this.showFile(null, "");
    },

    // Show a file's sessions, or the live ones if there is no file. Those that were hidden or followed are not among them.
    showFile(sessions, name) {
      this.goLive();
      this.unselect();
      this.own.map.closePopup();
      [this.own.file, this.replayed, this.hidden, this.followed] = [sessions, name, [], null];
      this.changed(true);
    },

    exportAs(kind) {
      const view = this.own.map.getBounds();
      const fixes = [...this.drawn().values()].flatMap((session) => session.shown()).filter((fix) => view.contains(fix.at));
      if (!fixes.length) this.notice = "No fix is in view";
      else if (kind === "cot") this.$emit("cot", fixes.map((fix) => fix.number));
      else if (kind === "csv") this.own.files.save(this.own.files.asCsv(fixes), "heimdall.csv", "text/csv");
      else this.own.files.save(this.own.files.asGeojson(fixes), "heimdall.geojson", "application/geo+json");
    },

    // --- View and tools ---------------------------------------------------------------------------------------------

    copyView() {
      const { lat, lng } = this.own.map.getCenter();
      location.hash = `${this.own.map.getZoom()}/${lat.toFixed(5)}/${lng.toFixed(5)}`;
      this.notice = copy(location.href) ? "Copied" : location.href;
    },

    readView() {
      const [zoom, latitude, longitude] = location.hash.slice(1).split("/").map(Number);
      if (![zoom, latitude, longitude].every(Number.isFinite)) return;
      this.own.fits = false;
      this.own.map.setView([latitude, longitude], zoom);
    },

    goToPlace(place) {
      if (!place) return;
      this.keepView();
      this.own.map.setView(place.at, 11);
      [this.sought, this.open] = ["", false];
    },

    // The user has chosen the view: do not move it to new fixes.
    keepView() {
      this.own.fits = false;
      this.followed = null;
    },

    fit(forced) {
      const points = this.own.file ? [] : this.own.receivers.map((marker) => marker.getLatLng());
      for (const session of this.drawn().values()) for (const fix of session.shown()) points.push(fix.at);
      if (!points.length) return;
      const bounds = L.latLngBounds(points);
      if (forced || !this.own.fitted?.contains(bounds)) {
        this.own.fitted = bounds.pad(0.1);
        this.own.map.fitBounds(this.own.fitted, { padding: PADDING, maxZoom: CLOSEST_FIT, animate: false });
      }
    },

    paint(dark, chosen) {
      this.dark = dark;
      document.documentElement.classList.toggle("map-dark", dark);
      if (chosen) localStorage.setItem(THEME, dark ? "dark" : "light");
      this.own.world.paint(dark);
      this.own.layer.redraw();
    },

    addTools(map) {
      map.attributionControl.setPrefix("Leaflet").addAttribution("Natural Earth · GeoNames");
      L.control.scale({ imperial: false }).addTo(map);
      this.addButton(map, "⤢", "Show everything, and keep it in view", () => {
        [this.own.fits, this.followed] = [true, null];
        this.fit(true);
      });
      this.addButton(map, "↔", "Measure: two clicks give a distance and a bearing", () => this.measure());
      addControl(map, "topright", legend);
    },

    addButton(map, text, title, act) {
      addControl(map, "topleft", () => {
        const bar = L.DomUtil.create("div", "leaflet-bar map-tool");
        const button = L.DomUtil.create("button", "", bar);
        Object.assign(button, { type: "button", title, textContent: text });
        button.setAttribute("aria-label", title);
        L.DomEvent.disableClickPropagation(bar).on(button, "click", act);
        return bar;
      });
    },

    measure() {
      const { map } = this.own;
      this.own.ruler?.remove();
      this.own.ruler = L.layerGroup().addTo(map);
      map.once("click", ({ latlng: from }) => {
        L.circleMarker(from, { radius: 4, color: "#d62728", interactive: false }).addTo(this.own.ruler);
        map.once("click", ({ latlng: to }) => {
          L.polyline([from, to], { color: "#d62728", weight: 2, interactive: false }).addTo(this.own.ruler);
          const text = `${(map.distance(from, to) / 1000).toFixed(2)} km, ${bearing(from, to).toFixed(0)}°`;
          L.popup().setLatLng(to).setContent(text).openOn(map);
        });
      });
    },

    tellCounts() {
      const { receivers, rings } = this.own;
      const shown = [...this.drawn().values()].map((session) => session.shown().length);
      let ellipses = 0;
      for (const fix of rings.keys()) ellipses += fix.rings.length + (fix.second ? 1 : 0);
      this.counts = [
        counted(receivers.length, "receiver", "receivers"),
        counted(shown.filter(Boolean).length, "session", "sessions"),
        counted(shown.reduce((sum, count) => sum + count, 0), "fix", "fixes"),
        counted(ellipses, "ellipse", "ellipses"),
      ].join(" · ");
    },

    // --- Every second -----------------------------------------------------------------------------------------------

    tick() {
      this.tellBanner();
      this.tellAge();
      if (this.until_s === null) this.own.layer.redraw(); // Old fixes fade.
    },

    // Say why nothing arrives, whatever the reason.
    tellBanner() {
      const silent_s = performance.now() / 1000 - this.own.heard_s;
      const { trouble, quiet_s } = this.panel;
      if (this.own.file) this.banner = { kind: "told", text: `Replaying ${this.replayed}: live results are not shown` };
      else if (silent_s > SILENT_AFTER_S) this.banner = { kind: "ill", text: `The server of this page has been silent for ${duration(silent_s)}: the data shown is old` };
      else if (trouble) this.banner = { kind: "ill", text: trouble };
      else if (quiet_s !== null && quiet_s >= QUIET_AFTER_S) this.banner = { kind: "quiet", text: `No results for ${duration(quiet_s)}: nobody is publishing, or no worker takes jobs` };
      else this.banner = null;
    },
  },

  unmounted() {
    clearInterval(this.own?.clock);
    this.stop();
  },
};

// Copy a text; returns whether the browser allows it. `navigator.clipboard` is missing on pages without HTTPS.
function copy(text) {
  const fill = (event) => {
    event.clipboardData.setData("text/plain", text);
    event.preventDefault();
  };
  document.addEventListener("copy", fill);
  const copied = document.execCommand("copy");
  document.removeEventListener("copy", fill);
  return copied;
}

function addControl(map, position, make) {
  const Control = L.Control.extend({ onAdd: make });
  new Control({ position }).addTo(map);
}

function legend() {
  const details = L.DomUtil.create("details", "map-legend");
  details.append(Object.assign(document.createElement("summary"), { textContent: "Legend" }));
  const list = document.createElement("dl");
  for (const [sign, meaning] of [
    ["▲", "a receiver that took part"],
    ["●", "a fix; a colour per session. It fades as it grows old: to a quarter in 15 minutes"],
    ["○", "a doubtful fix, its ellipse dashed: the receivers disagree, their places suit it badly, or the signals are unlike those of the training; a click says which"],
    ["◉", "the newest fix of a session, with a rim"],
    ["⬭", "an error ellipse: the transmitter lies within it with the stated probability, such as 95 %, if the model's uncertainty is right. Its half axes are the semi-axes that a click shows"],
    ["◇", "a second position, which fits the same measurements"],
    ["—", "the track: the position of a session, filtered from its fixes. In a replayed file, the line joins the fixes"],
    ["■", "the end of the track, with a dotted ellipse; a click on a fix shows speed and course"],
  ]) {
    list.append(Object.assign(document.createElement("dt"), { textContent: sign }), Object.assign(document.createElement("dd"), { textContent: meaning }));
  }
  details.append(list);
  L.DomEvent.disableClickPropagation(details);
  return details;
}

function ago(seconds) {
  return seconds < 5 ? "now" : duration(5 * Math.floor(seconds / 5)).replace(".0 ", " ");
}

function duration(seconds) {
  const size = Math.abs(seconds);
  for (const [unit, length] of [["years", 31557600], ["days", 86400], ["h", 3600], ["min", 60]]) {
    if (size >= 2 * length) return `${(seconds / length).toFixed(1)} ${unit}`;
  }
  return size >= 1 ? `${seconds.toFixed(1)} s` : `${(seconds * 1000).toFixed(0)} ms`;
}

// Initial bearing of the great circle, degrees clockwise from north.
function bearing(from, to) {
  const [a, b, turn] = [from.lat, to.lat, to.lng - from.lng].map((degrees) => (degrees * Math.PI) / 180);
  const angle = Math.atan2(Math.sin(turn) * Math.cos(b), Math.cos(a) * Math.sin(b) - Math.sin(a) * Math.cos(b) * Math.cos(turn));
  return ((angle * 180) / Math.PI + 360) % 360;
}

function addRow(table, label, value) {
  const row = table.insertRow();
  const head = document.createElement("th");
  head.scope = "row";
  head.textContent = label;
  row.append(head);
  row.insertCell().append(value);
}
