"""Publishing a bucket in the console, and the website as a browser sees it."""
import urllib.parse

from playwright.sync_api import expect

from fixtures import fetch, run_tests

PAGES = {
    "index.html": ("text/html", '<link rel="stylesheet" href="/style.css"><h1>Home</h1><a href="/docs">Documents</a>'),
    "docs/index.html": ("text/html", '<link rel="stylesheet" href="../style.css"><h1>Documents</h1>'),
    "404.html": ("text/html", "<h1>No such page</h1>"),
    "style.css": ("text/css", "h1 { color: rgb(1, 2, 3) }"),
}


def test_website_is_published_browsed_and_withdrawn(server, tab):
    server.s3.create_bucket(Bucket="site")
    for key, (content_type, body) in PAGES.items():
        server.s3.put_object(Bucket="site", Key=key, ContentType=content_type, Body=body.encode())
    setting = tab.get_by_role("group", name="Website", exact=True)
    tab.open("bucket-settings", bucket="site")
    tab.open_dialog("Publish website")
    tab.expect_text("Anyone who can reach this server will be able to read every object")
    tab.enter({"Add a host name": "www.site.test", "Type site to confirm": "site"})
    assert tab.command() == "cairn website publish site --host www.site.test --index index.html --error 404.html --yes"
    tab.audit("website")
    tab.submit("Publish", "The bucket is public")
    expect(setting).to_contain_text("www.site.test")

    # This browser has the console's cookie, but reports its problems nowhere.
    browser = tab.context.browser.new_context(storage_state=tab.context.storage_state())
    page, site = browser.new_page(), f"http://www.site.test:{urllib.parse.urlsplit(server.endpoint).port}"
    page.goto(site)
    expect(page.get_by_role("heading", name="Home")).to_have_css("color", "rgb(1, 2, 3)")
    assert page.evaluate("document.cookie") == "" and browser.cookies(site) == []
    assert page.evaluate("fetch('/.cairn/v1/status').then(response => response.status)") == 404
    page.get_by_role("link", name="Documents").click()
    expect(page.get_by_role("heading", name="Documents")).to_have_css("color", "rgb(1, 2, 3)")
    assert page.url == f"{site}/docs/"
    assert page.goto(f"{site}/missing").status == 404
    expect(page.get_by_role("heading")).to_have_text("No such page")
    refused = fetch(server.url + "login", headers={"Host": "www.site.test"})
    assert refused.status == 403 and b"belongs to a website" in refused.read()

    tab.open("buckets")
    expect(tab.row("site")).to_contain_text("Public")
    expect(tab.row("site")).to_contain_text("Website")
    tab.open("bucket-settings", bucket="site")
    tab.open_dialog("Unpublish website")
    tab.submit("Unpublish", "The bucket is not public")
    assert page.goto(f"{site}/?again").status == 404
    browser.close()
    tab.open_dialog("Remove www.site.test")
    tab.submit("Remove", "Removed the host name")
    assert server.cairn("website", "ls") == []


run_tests(globals(), "--drives", "1")
