//! The console's files for the browser. They are built into the binary, and load nothing from other sites.

use ringlog_http::Page;

const HTML: &str = "text/html; charset=utf-8";
const CSS: &str = "text/css; charset=utf-8";
const JAVASCRIPT: &str = "text/javascript; charset=utf-8";
const SVG: &str = "image/svg+xml";

macro_rules! files {
    ($($name:literal $media_type:ident,)*) => {
        const FILES: &[(&str, &str, &str)] = &[$(($name, $media_type, include_str!($name))),*];
    };
}

files! {
    "access.js" JAVASCRIPT,
    "app.js" JAVASCRIPT,
    "broker.js" JAVASCRIPT,
    "changes.js" JAVASCRIPT,
    "chart.js" JAVASCRIPT,
    "cluster.js" JAVASCRIPT,
    "data.js" JAVASCRIPT,
    "dom.js" JAVASCRIPT,
    "export.js" JAVASCRIPT,
    "findings.js" JAVASCRIPT,
    "groups.js" JAVASCRIPT,
    "icon.svg" SVG,
    "messages.js" JAVASCRIPT,
    "mirrors.js" JAVASCRIPT,
    "moves.js" JAVASCRIPT,
    "quotas.js" JAVASCRIPT,
    "requests.js" JAVASCRIPT,
    "settings.js" JAVASCRIPT,
    "style.css" CSS,
    "subjects.js" JAVASCRIPT,
    "topic.js" JAVASCRIPT,
    "topics.js" JAVASCRIPT,
    "transactions.js" JAVASCRIPT,
}

/// The console's HTML page.
#[must_use]
pub fn index() -> Page {
    Page::new(HTML, include_str!("index.html").to_owned())
}

/// A file that the page loads.
#[must_use]
pub fn asset(name: &str) -> Option<Page> {
    let (_, media_type, text) = FILES.iter().find(|(file, ..)| *file == name)?;
    Some(Page::new(media_type, (*text).to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_page_and_its_modules_name_only_files_that_exist() {
        let index = index();
        let sources = FILES.iter().map(|(_, _, text)| *text).chain([index.body()]);
        let mut found = 0;
        for source in sources {
            for quoted in
                source.split('"').filter(|text| text.starts_with("./") || text.starts_with("/console/"))
            {
                let name = quoted.trim_start_matches("./").trim_start_matches("/console/");
                assert!(asset(name).is_some(), "{quoted}");
                found += 1;
            }
            assert!(
                !source.contains("innerHTML") && !source.contains("https://"),
                "text never becomes markup"
            );
        }
        assert!(found > FILES.len());
    }
}
