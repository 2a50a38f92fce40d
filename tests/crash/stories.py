"""All crash scenarios, by name."""

from __future__ import annotations

from tests.crash.bulk_stories import BULK_STORIES
from tests.crash.object_stories import BUCKET_STORIES, OBJECT_STORIES
from tests.crash.upkeep_stories import UPKEEP_STORIES
from tests.crash.upload_stories import UPLOAD_STORIES
from tests.crash.version_stories import VERSION_STORIES

STORIES = {
    story.name: story
    for story in (
        *OBJECT_STORIES,
        *VERSION_STORIES,
        *BULK_STORIES,
        *UPLOAD_STORIES,
        *BUCKET_STORIES,
        *UPKEEP_STORIES,
    )
}
