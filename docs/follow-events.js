// Follow the gateway's events with a token, which EventSource cannot send. Reconnects, and resumes after `last`.
export async function* follow(url, token, last = "") {
  for (; ; await new Promise((resolve) => setTimeout(resolve, 2000))) {
    const headers = { Authorization: `Bearer ${token}`, ...(last && { "Last-Event-ID": last }) };
    const response = await fetch(url, { headers }).catch(() => null); // No gateway: retry.
    if (response?.status >= 400 && response.status < 500) throw new Error((await response.json()).detail);
    if (!response?.ok) continue;
    const reader = response.body.pipeThrough(new TextDecoderStream()).getReader();
    for (let text = ""; ; ) {
      const { done, value } = await reader.read().catch(() => ({ done: true }));
      if (done) break;
      const frames = (text + value).split("\n\n");
      text = frames.pop();
      for (const frame of frames) {
        const field = (name) => frame.match(new RegExp(`^${name}: (.*)$`, "m"))?.[1];
        last = field("id") ?? last;
        if (field("event")) yield { event: field("event"), ...JSON.parse(field("data")) };
      }
    }
  }
}
