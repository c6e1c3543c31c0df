from django.test import TestCase


class VisitTests(TestCase):
    def test_each_page_counts_its_visits(self) -> None:
        self.client.get("/home")
        self.assertContains(self.client.get("/home"), "visit 2 ")
        self.assertContains(self.client.get("/about"), "visit 1 ")
